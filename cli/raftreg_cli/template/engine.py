"""Rendering of templates from query results. Reads template files; has no network access.

Templates run in Jinja2's immutable sandbox, so that they can only produce text. An undefined name
is an error, not an empty place in a configuration file. While a template is rendered, its queries
(`service("web")`) are recorded. A query without a result returns an empty one, and the text is
discarded: the caller fetches the missing results and renders again. A template with too many
queries gets their results from a few larger ones (`shared`).

Data is never evaluated as a template, since anybody who may register a service controls some of it.
The sandbox limits what a template can do, not how long it takes.
"""

import ipaddress
import os
import re
import traceback
from collections.abc import Callable, Container, Mapping, Sequence
from pathlib import Path
from typing import Any

import jinja2
import msgspec
from jinja2.loaders import split_template_path
from jinja2.sandbox import ImmutableSandboxedEnvironment

from raftreg.config.text_files import read_text
from raftreg.errors import ConfigurationError
from raftreg_cli.template import shared
from raftreg_cli.template.functions import (
    Instance,
    Key,
    Keys,
    Nodes,
    NodeView,
    Query,
    Service,
    ServiceName,
    Services,
    Tree,
    empty_result,
)

TEXT_BYTES_MAX = 64 * 1024 * 1024
#: Each query occupies one connection.
QUERIES_MAX = 500
_TOO_MANY = (
    f"it needs more than {QUERIES_MAX} different queries: one for each value of near=, and one for "
    "each empty result that may be hidden from the token. Use fewer values, or let the token read "
    "all nodes, all services and the whole folders of the keys"
)
_REQUIRED = object()
_DNS_LABEL = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?")
_HOST_CHARS_MAX = 255
#: Start of an action in Go's template language, which is not valid in Jinja2.
_GO_ACTION = re.compile(r"""\{\{-?\s*([.$]|(range|with|if)\s|\w+\s+["$])""")
_GO_ADVICE = """
This seems to be a template for consul-template. raftreg's templates are Jinja2:
  {{ range service "web" }}{{ .Address }}:{{ .Port }}{{ end }}
    becomes {% for s in service("web") %}{{ s.address }}:{{ s.port }}{% endfor %}
  {{ key "a/b" }}
    becomes {{ kv("a/b") }}
`raftreg template --help` lists the functions."""


class Complete(msgspec.Struct, frozen=True):
    """The rendered text, and the queries that it depends on."""

    text: bytes
    used: frozenset[Query]


class Waiting(msgspec.Struct, frozen=True):
    """Some queries (`missing`) have no result yet."""

    used: frozenset[Query]
    missing: frozenset[Query]


class Failed(msgspec.Struct, frozen=True):
    """The template failed with these results. Unlike `message`, `logged` quotes no value."""

    message: str
    logged: str
    used: frozenset[Query]
    #: "key PATH" for the key that was read last.
    about: str = ""


Rendering = Complete | Waiting | Failed


class Template:
    """A template file. It can include files of its folder.

    Args:
        source: The file.
        variables: Environment variables for `env(…)`.

    Raises:
        ConfigurationError: The file can't be read or compiled; the text names file and line.
    """

    def __init__(self, source: Path, variables: Mapping[str, str]) -> None:
        self._root = source.resolve().parent
        self._source = source
        self._files: set[str] = set()
        self._shared: set[Query] = set()
        self._queries = _Queries({}, self._shared)
        self._variables = variables
        environment = ImmutableSandboxedEnvironment(
            loader=jinja2.FunctionLoader(self._load),
            undefined=jinja2.StrictUndefined,
            auto_reload=False,
            autoescape=False,  # not HTML: configuration files of any kind
            trim_blocks=True,
            lstrip_blocks=True,
            keep_trailing_newline=True,
        )
        environment.globals.update(self._functions())
        environment.filters["fromjson"] = _from_json
        environment.tests["dns_label"] = _is_dns_label
        environment.tests["host"] = _is_host
        try:
            self._template = environment.get_template(source.name)
        except jinja2.TemplateSyntaxError as error:
            raise ConfigurationError(_syntax_error(error)) from error
        except jinja2.TemplateNotFound as error:
            raise ConfigurationError(f"there is no template {source}") from error

    def _load(self, name: str) -> tuple[str, str, None] | None:
        """Return text and path of a file in the folder, as Jinja's loaders do; None without one."""
        path = self._root.joinpath(*split_template_path(name))
        if not os.path.isfile(path):  # noqa: PTH113  # `Path.is_file` raises for some errors
            return None
        self._files.add(str(path))
        return read_text(path, TEXT_BYTES_MAX), str(path), None

    def render(self, results: Mapping[Query, Any]) -> Rendering:
        """Render the template with these results."""
        queries = self._queries = _Queries(results, self._shared)
        try:
            text = self._text()
        except Exception as error:  # noqa: BLE001  # templates can raise any error
            is_over = len(queries.used) > QUERIES_MAX
            if is_over and (more := shared.replacing(queries.used) - self._shared):
                self._shared |= more
                return self.render(results)
            if queries.missing:  # the empty results may have caused the error
                return Waiting(frozenset(queries.used), frozenset(queries.missing))
            return Failed(*self._explained(error), frozenset(queries.used), queries.about)
        if queries.missing:
            return Waiting(frozenset(queries.used), frozenset(queries.missing))
        return Complete(text, frozenset(queries.used))

    def _text(self) -> bytes:
        """Render the text with the results in `_queries`. One that is too long is a ValueError."""
        parts: list[bytes] = []
        left_bytes = TEXT_BYTES_MAX
        for part in self._template.generate():
            parts.append(part.encode())
            left_bytes -= len(parts[-1])
            if left_bytes < 0:
                raise ValueError(f"the text is longer than {TEXT_BYTES_MAX} bytes")
        return b"".join(parts)

    def _explained(self, error: Exception) -> tuple[str, str]:
        """Describe an error with its file and line: in full, and for the log."""
        if isinstance(error, jinja2.TemplateSyntaxError):
            return _syntax_error(error), _syntax_error(error)
        where = str(self._source)
        for frame in traceback.extract_tb(error.__traceback__):
            if frame.filename in self._files:
                where = f"{frame.filename}:{frame.lineno}"
        text = f"{where}: {str(error) or type(error).__name__}"
        if type(error) is LookupError or isinstance(error, jinja2.TemplateError):
            return text, text
        return text, f"{where}: {type(error).__name__}; --once shows its text"

    # -- functions for templates ------------------------------------------------------------------

    def _functions(self) -> dict[str, Callable[..., Any]]:
        """Return the functions for templates.

        `raftreg template --help` describes them for users.
        """
        return {
            "services": self._services,
            "service": self._service,
            "nodes": self._nodes,
            "kv": self._kv,
            "kv_tree": self._kv_tree,
            "env": self._env,
        }

    def _services(self, tag: str | None = None) -> Sequence[ServiceName]:
        found: Sequence[ServiceName] = self._queries.result(Services())
        return [service for service in found if tag is None or tag in service.tags]

    def _service(
        self,
        name: str,
        *,
        passing: bool = True,
        tag: str | Sequence[str] = (),
        near: str = "",
    ) -> Sequence[Instance]:
        tags = (tag,) if isinstance(tag, str) else tuple(tag)
        found: Sequence[Instance] = self._queries.result(Service(name, passing, tags, near))
        return found

    def _nodes(self) -> Sequence[NodeView]:
        found: Sequence[NodeView] = self._queries.result(Nodes())
        return found

    def _kv(self, key: str, default: Any = _REQUIRED) -> Any:
        """Return the text of a key. Without a default a missing key is an error."""
        value: bytes | None = self._queries.result(Key(key))
        self._queries.about = f"key {key}"
        if value is not None:
            return _decoded(key, value)
        if default is not _REQUIRED:
            return default
        raise LookupError(f"there is no key {key!r} (a default helps: kv({key!r}, ''))")

    def _kv_tree(self, prefix: str) -> dict[str, str]:
        found: Keys = self._queries.result(Tree(prefix))
        return {key.removeprefix(prefix): _decoded(key, it) for key, it in found.values.items()}

    def _env(self, name: str, default: Any = _REQUIRED) -> Any:
        value = self._variables.get(name, default)
        if value is _REQUIRED:
            raise LookupError(f"the environment has no {name} (a default helps: env({name!r}, ''))")
        return value


class _Queries:
    """Queries of one rendering.

    Args:
        results: The results that are known.
        preferred: Queries to use in place of those that they contain. So are all that were used.
    """

    def __init__(self, results: Mapping[Query, Any], preferred: Container[Query]) -> None:
        self._results = results
        self._preferred = preferred
        self._ranks: dict[str, dict[str, int]] = {}
        self.used: set[Query] = set()
        self.missing: set[Query] = set()
        self.about = ""

    def result(self, query: Query) -> Any:
        """Return the result of a query.

        If it is not known yet, note that and return an empty one.
        """
        for larger in shared.containing(query):
            if larger in self._preferred or larger in self.used:
                whole = self._own(larger)
                if larger in self.missing:
                    return empty_result(query)
                if (found := shared.part(query, whole)) is msgspec.UNSET:
                    break
                if isinstance(query, Service) and query.near:
                    return self._nearest_first(found, query.near)
                return found
        return self._own(query)

    def _nearest_first(self, instances: Sequence[Instance], near: str) -> Sequence[Instance]:
        """Sort instances as the server sorts their nodes."""
        if near not in self._ranks:
            self._ranks[near] = {node.name: at for at, node in enumerate(self._own(Nodes(near)))}
        ranks = self._ranks[near]
        return tuple(sorted(instances, key=lambda instance: ranks.get(instance.node, len(ranks))))

    def _own(self, query: Query) -> Any:
        """Return the result of a query that is sent to the registry. Too many are a LookupError."""
        self.used.add(query)
        if len(self.used) > QUERIES_MAX:
            raise LookupError(_TOO_MANY)
        if query in self._results:
            return self._results[query]
        self.missing.add(query)
        return empty_result(query)


def _syntax_error(error: jinja2.TemplateSyntaxError) -> str:
    """Describe an error with its file and line, and tell users of consul-template what to write."""
    advice = _GO_ADVICE if _GO_ACTION.search(error.source or "") else ""
    return f"{error.filename}:{error.lineno}: {error.message}{advice}"


def _decoded(key: str, value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError as error:
        raise ValueError(f"the value of key {key!r} is not UTF-8 text: {error}") from error


def _is_dns_label(value: object) -> bool:
    """Return whether a value is a DNS label, and therefore safe in a configuration file."""
    return isinstance(value, str) and _DNS_LABEL.fullmatch(value) is not None


def _is_host(value: object) -> bool:
    """Return whether a value is an IP address or a DNS name."""
    if not isinstance(value, str) or len(value) > _HOST_CHARS_MAX:
        return False
    try:
        ipaddress.ip_address(value)
    except ValueError:
        return all(_is_dns_label(part) for part in value.removesuffix(".").split("."))
    return "%" not in value  # the zone of an IPv6 address may contain any text


def _from_json(text: str) -> Any:
    return msgspec.json.decode(text)
