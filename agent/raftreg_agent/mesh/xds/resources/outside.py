"""Calls to outside services (`raftreg.mesh.outside`): their TLS, `Host` and headers.

Envoy reads the files of the entry itself, as secrets. If a cluster named an unusable file, Envoy
would refuse the update and keep the former cluster. An unusable secret only fails the connections
that need it.
"""

import ipaddress
import ssl
from collections.abc import Mapping
from typing import Final, NamedTuple

from raftreg.config.addresses import is_address
from raftreg.mesh.outside import INNER_NAMES, INNER_PREFIXES, OutsideTls
from raftreg.mesh.proxy_config import Endpoint
from raftreg.mesh.route import Target
from raftreg_agent.mesh.xds.resources.cluster_specs import ClusterSpec, outside_tls
from raftreg_agent.mesh.xds.resources.messages import FILTERS, Json, digest, typed

#: Envoy has no roots of its own. It runs on the agent's host.
SYSTEM_ROOTS: Final = ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt"
#: Envoy's defaults lack some algorithms that OpenSSL offers for our sidecar.
_TLS_PARAMS: Final[Json] = {
    "tls_maximum_protocol_version": "TLSv1_3",
    "ecdh_curves": ["X25519MLKEM768", "X25519", "P-256", "P-384", "P-521"],
    "cipher_suites": ["ECDHE+AESGCM", "ECDHE+CHACHA20", "ECDHE-RSA-AES128-SHA256"],
    "signature_algorithms": [
        *("ecdsa_secp256r1_sha256", "ecdsa_secp384r1_sha384", "ecdsa_secp521r1_sha512", "ed25519"),
        *(f"rsa_{kind}_sha{bits}" for kind in ("pss_rsae", "pkcs1") for bits in (256, 384, 512)),
    ],
}


class FileVersion(NamedTuple):
    """A file: `stamp` changes with it. `roots` replaces certificates that Envoy could not read."""

    stamp: tuple[int, ...]
    roots: str = ""


#: By path.
FileVersions = Mapping[str, FileVersion]


def files_of(tls: OutsideTls) -> list[str]:
    """Return the paths of the files that Envoy reads, with that of the roots first."""
    return [tls.ca_file or SYSTEM_ROOTS, *filter(None, (tls.cert_file, tls.key_file))]


def with_tls(
    cluster: Json, spec: ClusterSpec, source: Json, files: FileVersions
) -> tuple[Json, list[Json]]:
    """Return a cluster with the TLS of its outside services, and the secrets for that.

    Each version of a cluster or file has secrets of its own. Envoy does not read the file of a
    failed secret again, and refuses a further cluster that names it.
    """
    matches, secrets = [], []
    for target, _ in spec.instances:
        if (tls := outside_tls(target)) is None:
            continue
        name = digest((cluster, target.id, [files.get(path) for path in files_of(tls)]))
        own = [_trusted(name, tls, files.get(tls.ca_file))]
        context: Json = {
            "tls_params": _TLS_PARAMS,
            "validation_context_sds_secret_config": {"name": own[0]["name"], "sds_config": source},
        }
        if tls.cert_file:
            own.append(_certificate(name, tls))
            context["tls_certificate_sds_secret_configs"] = [
                {"name": own[1]["name"], "sds_config": source}
            ]
        message = typed(
            "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
            common_tls_context=context,
            sni="" if is_address(tls.name) else tls.name,
            allow_renegotiation=bool(tls.cert_file),  # how TLS 1.2 asks for a certificate later
        )
        transport = {"name": "tls", "typed_config": message}
        matches.append({"name": name, "match": tls_match(target), "transport_socket": transport})
        secrets += own
    if not matches:
        return cluster, []
    others = cluster.get("transport_socket_matches", ())
    return {**cluster, "transport_socket_matches": [*matches, *others]}, secrets


def tls_match(target: Target) -> Json:
    """Return the metadata by which the instances of an outside service select their TLS."""
    return {"outside": target.id}


def _trusted(version: str, tls: OutsideTls, file: FileVersion | None) -> Json:
    path, kind, wanted = files_of(tls)[0], "DNS", tls.name
    if is_address(wanted):
        kind, wanted = "IP_ADDRESS", str(ipaddress.ip_address(wanted))
    context = {
        "trusted_ca": {"inline_string": file.roots} if file and file.roots else {"filename": path},
        "match_typed_subject_alt_names": [{"san_type": kind, "matcher": {"exact": wanted}}],
    }
    return {"name": f"{path} for {tls.name} ({version})", "validation_context": context}


def _certificate(version: str, tls: OutsideTls) -> Json:
    files = {
        "certificate_chain": {"filename": tls.cert_file},
        "private_key": {"filename": tls.key_file or tls.cert_file},
    }
    return {"name": f"{' and '.join(files_of(tls)[1:])} ({version})", "tls_certificate": files}


def header_filters() -> list[Json]:
    """Return the filters of a cluster that remove the inner headers, also those that Envoy adds."""
    removed = [
        *({"remove_on_match": {"key_matcher": {"prefix": each}}} for each in INNER_PREFIXES),
        *({"remove": each} for each in INNER_NAMES),
    ]
    mutation = f"{FILTERS}.http.header_mutation.v3.HeaderMutation"
    codec = f"{FILTERS}.http.upstream_codec.v3.UpstreamCodec"
    # The breaker knows a service's response by this header, which the router may not add here.
    timed = {"key": "x-envoy-upstream-service-time", "value": "%DURATION%"}
    changes = {"request_mutations": removed, "response_mutations": [{"append": {"header": timed}}]}
    return [
        {"name": "outside", "typed_config": typed(mutation, mutations=changes)},
        {"name": "codec", "typed_config": typed(codec)},
    ]


def host_of(target: Target, endpoint: Endpoint) -> str:
    """Return `Host` for an instance; "" if the caller's stays."""
    if target.outside is None or target.outside.keeps_host:
        return ""
    return target.outside.host(endpoint.address, endpoint.port)


def hosts_of(spec: ClusterSpec) -> set[str]:
    """Return the results of `host_of` for the instances of a cluster."""
    return {host_of(target, each) for target, members in spec.instances for each in members}
