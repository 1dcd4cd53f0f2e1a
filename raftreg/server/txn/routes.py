"""/v1/txn: https://developer.hashicorp.com/consul/api-docs/txn."""

from aiohttp import web

from raftreg.core import txn
from raftreg.core.commands import Txn
from raftreg.core.results import TxnResult
from raftreg.errors import InvalidRequest
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.permissions import BY_HANDLER, UNCHECKED, authorization_of
from raftreg.http.operation import Flag, Param, route
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reads.discovery import read_head_bytes
from raftreg.http.reply import Reply, value_reply
from raftreg.http.request_body import json_body, read_body
from raftreg.http.request_options import options_of
from raftreg.server.access.permissions import require_by_state
from raftreg.server.catalog.own_node import until_registered
from raftreg.server.catalog.spelling import as_stored, respelled
from raftreg.server.handlers import StoreEndpoints
from raftreg.server.kv.without_undo import refusals
from raftreg.server.txn.json import TxnBody, TxnJson
from raftreg.server.txn.operations import is_read_only, key_operations, operations_of
from raftreg.server.txn.responses import result_of, txn_response
from raftreg.server.txn.visible import OperationsDenied, VisibleTxn
from raftreg.server.writes import write_head

PATH = "/v1/txn"
#: Consul's extra fields in the response to a read-only transaction.
_READ_META = {"Index": 0, "LastContact": 0, "KnownLeader": True, "ConsistencyLevel": ""}


class Transactions(StoreEndpoints):
    """Endpoint of transactions."""

    @route(
        f"PUT {PATH}",
        needs=BY_HANDLER,
        query=[
            Param("stale", "only for a transaction that only reads", Flag),
            Param("pretty", "indent the JSON", Flag),
        ],
        body=TxnBody,
        answer=TxnJson,
        also={409: TxnJson},
    )
    async def run(self, request: web.Request) -> Reply:
        """Runs operations atomically: all take effect, or none."""
        options = options_of(request)
        data = await read_body(request)
        access = authorization_of(request)
        operations = key_operations(data, txn.OPERATIONS_MAX) or operations_of(
            await json_body(request), self._datacenter, txn.OPERATIONS_MAX, access.rights
        )
        if isinstance(operations, TxnResult):
            return _answer(request, operations, b"", pretty=options.pretty)
        command = Txn(operations=operations)
        if access is not UNCHECKED:
            return await self._run_allowed(request, command, options)
        await until_registered(self._context, request, command)
        command = await as_stored(self._context.reads, command, options)
        result, head, reads = await self._result(request, command, options)
        return _answer(request, result, head, pretty=options.pretty, reads=reads)

    async def _run_allowed(self, request: web.Request, command: Txn, options: ReadOptions) -> Reply:
        """Run a transaction without the rows that the caller may not see.

        As in Consul, each operation without permission is an error in the response.
        """
        reads, shown = self._context.reads, VisibleTxn(command)
        try:
            await require_by_state(
                reads, request, lambda access: shown.require(access, reads.state), options
            )
            if await until_registered(self._context, request, command):
                shown.require(WaitingCaller(request).check(), reads.state)
        except OperationsDenied as denied:
            result = TxnResult(ok=False, errors=denied.errors)
            return _answer(request, result, b"", pretty=options.pretty, reads=is_read_only(command))
        kept = respelled(reads.catalog(), shown.command())
        result, head, only_reads = await self._result(request, kept, options)
        access = authorization_of(request)
        result = shown.result(access, result)
        head += access.head()
        return _answer(request, result, head, pretty=options.pretty, reads=only_reads)

    async def _result(
        self, request: web.Request, command: Txn, options: ReadOptions
    ) -> tuple[TxnResult, bytes, bool]:
        """Run a transaction.

        Returns:
            The result, the header lines, and whether the transaction only reads.
        """
        reads = is_read_only(command)
        if options.consistency is Consistency.STALE and not reads:
            raise InvalidRequest("?stale is only allowed for a read-only transaction")
        if reads:
            await self._context.reads.ready(options)
            outcome = await self._stores.now.read_txn(request, command)
            head = read_head_bytes(outcome.index, self._context.reads.head(options))
        elif errors := await refusals(self._context, command.operations):
            return TxnResult(ok=False, errors=errors), b"", False
        else:
            outcome = await self._stores.write(request, command)
            head = write_head(outcome)
        return result_of(outcome), head, reads


def _answer(
    request: web.Request, result: TxnResult, head: bytes, *, pretty: bool, reads: bool = False
) -> Reply:
    """Return the response. With `reads` it has the extra fields of a read-only transaction."""
    status, body = txn_response(result, iter)
    if reads:
        body |= _READ_META
    return value_reply(request, body, head, status, pretty=pretty)
