"""Checks of the host: settings, files, disk, certificates, limits and name resolution. Pure."""

import shlex
import stat
from collections.abc import Callable, Iterable, Iterator
from pathlib import PurePath
from typing import Final

from raftreg.config import AgentSettings
from raftreg.config.acl import AclTokens
from raftreg.config.certificate_ends import End, certificate_problems
from raftreg.config.descriptors import MORE_FILES
from raftreg.config.processes import DEV_DIRECTORY_SUFFIX
from raftreg.problems import DISK_FREE_MIN, Problem
from raftreg.problems.thresholds import is_near
from raftreg.version import build
from raftreg_cli.doctor.diagnosis import Check, finding
from raftreg_cli.doctor.facts import (
    Answer,
    Certificate,
    Facts,
    File,
    Process,
    SettingsFile,
    Skip,
    Unknown,
    known,
)
from raftreg_cli.doctor.listed import listed

#: File systems whose content is lost at a restart.
_VOLATILE: Final = frozenset({"tmpfs", "ramfs", "devtmpfs"})
#: File systems of other hosts, which several hosts can write to.
_NETWORK: Final = frozenset(
    {
        "9p",
        "afs",
        "beegfs",
        "ceph",
        "cifs",
        "fuse.ceph",
        "fuse.glusterfs",
        "fuse.s3fs",
        "fuse.sshfs",
        "glusterfs",
        "gpfs",
        "lustre",
        "ncpfs",
        "nfs",
        "nfs4",
        "smb3",
        "smbfs",
    }
)
_CONTAINER: Final = "overlay"
#: Half of them are for clients (`http.connections_max`).
FILES_MIN: Final = 4_096
#: Exposed files that are reported; more of them have the same cause.
_FILES_SHOWN_MAX: Final = 10
#: Codes of the problems by which the registry lacks this host or its services, now or later.
_OF_REGISTRATION: Final = frozenset(
    {
        "changes_not_synced",
        "lease_not_renewed",
        "name_in_use",
        "no_leader",
        "no_server",
        "not_admitted",
        "registration_at_risk",
        "registration_refused",
        "servers_missing",
        "token_insufficient",
        "token_refused",
    }
)
_EXPIRY: Final = "certificate_expiry"
_listed_expiries: Final = listed(_EXPIRY, "mesh_root_expiry", warning=True, needs_list=False)


def _settings(facts: Facts) -> Iterator[Problem]:
    """Look for settings with which the process would not start, and for those without effect."""
    found = known(facts.settings)
    if found.error:
        yield finding(
            fact=f"The settings can't be used: {found.error}",
            why="The process will not start again with them.",
            remedy=f"Correct {found.path or 'the environment variables'}; "
            "docs/reference/settings.md lists all settings.",
        )
    for refusal in found.refusals:
        fact, _, remedy = refusal.rpartition("\n")
        yield finding(
            fact=f"The settings lack a protection: {' '.join(fact.split()).rstrip('.')}.",
            why="This version does not start with them, unless flags of the process add it.",
            remedy=f"{remedy}.",
            warning=isinstance(facts.process, Process) and facts.process.version == build(),
        )
    if found.definitions_error:
        yield finding(
            fact=f"A definition can't be used: {found.definitions_error}",
            why="The process will not start again with it.",
            remedy="Correct that file; docs/guides/services.md describes the form.",
        )
    for warning in found.warnings:
        yield finding(
            fact=f"{warning}.",
            why="These settings do nothing here.",
            remedy="Remove them, or use the replacement that is named.",
            warning=True,
        )


def _registration(facts: Facts) -> Iterator[Problem]:
    """Look for a host that the registry does not know, or knows with old services."""
    if isinstance(facts.problems, Unknown) and _lacks_token(facts):
        yield finding(
            fact="This agent has no token, and access control is on.",
            why="It can't register this host, and refuses the requests of all programs.",
            remedy="Create one with `raftreg acl token create --node-identity NODE`, and name the "
            "file that holds it: agent_token_file in the table [acl].",
        )
        return
    yield from _reported(facts, lambda each: each.code in _OF_REGISTRATION)


def _process(facts: Facts) -> Iterator[Problem]:
    """Look for all other problems that the process reports."""
    return _reported(facts, lambda each: not _has_own_check(facts, each))


def _has_own_check(facts: Facts, problem: Problem) -> bool:
    """Return whether another check shows a problem of the process."""
    if problem.code == "start_file_unusable" and isinstance(facts.settings, SettingsFile):
        return bool(facts.settings.error or facts.settings.definitions_error)
    if problem.remedy == MORE_FILES:
        return isinstance(facts.process, Process) and facts.process.files_open is not None
    return problem.code in {*_OF_REGISTRATION, _EXPIRY}


def _reported(facts: Facts, is_wanted: Callable[[Problem], bool]) -> Iterator[Problem]:
    """Yield certain problems of the process.

    Raises:
        Skip: There are none, but the process lists only some kinds for this token.
    """
    found = [problem for problem in known(facts.problems) if is_wanted(problem)]
    if not found:
        known(facts.process)
    yield from found


def _lacks_token(facts: Facts) -> bool:
    """Return whether the settings are those of an agent without the token that it needs."""
    settings = facts.settings.settings if isinstance(facts.settings, SettingsFile) else None
    if not isinstance(settings, AgentSettings) or isinstance(facts.access, Unknown):
        return False
    acl = settings.acl
    has_token = acl.agent_token_file or acl.default_token_file or acl.tokens != AclTokens()
    return facts.access.mode != "off" and not has_token


def _disk_space(facts: Facts) -> Iterator[Problem]:
    """Look for a disk that is nearly full."""
    disk = known(facts.disk)
    if disk.free < DISK_FREE_MIN:
        yield finding(
            fact=f"The disk of {disk.path} is nearly full: {disk.free:.0%} free.",
            why="A server that can't write to its disk stops, and an agent loses registrations.",
            remedy="Make room, or move data_dir to a larger disk.",
        )


def _disk_kind(facts: Facts) -> Iterator[Problem]:
    """Look for a file system that loses data, or that other hosts can write to."""
    disk = known(facts.disk)
    if disk.path.endswith(DEV_DIRECTORY_SUFFIX):
        raise Skip("`raftreg dev` keeps no data")
    if not disk.kind:
        raise Skip("the type of the file system is unknown")
    if disk.kind in _VOLATILE:
        yield finding(
            fact=f"The data directory {disk.path} is in memory ({disk.kind}).",
            why="A restart of the host loses it: a server forgets acknowledged changes and its "
            "votes.",
            remedy="Set data_dir to a directory on a disk.",
        )
    elif disk.kind in _NETWORK:
        yield finding(
            fact=f"The data directory {disk.path} is on a network file system ({disk.kind}).",
            why="Syncs are slow or not durable, and two hosts could use the same directory.",
            remedy="Set data_dir to a directory on a local disk. Each server has a copy of "
            "all data.",
        )
    elif disk.kind == _CONTAINER:
        yield finding(
            fact=f"The data directory {disk.path} is in the writable layer of a container.",
            why="It is deleted with the container.",
            remedy="Mount a volume there.",
        )


def _secrets(facts: Facts) -> Iterator[Problem]:
    """Look for keys, tokens and settings that any user of this host can read."""
    yield from _exposed(known(facts.named_files))
    if known(facts.settings).error:
        raise Skip("the settings can't be used")


def _data(facts: Facts) -> Iterator[Problem]:
    """Look for files in the data directory that any user of this host can read."""
    return _exposed(known(facts.data_files))


def _exposed(files: Iterable[File]) -> Iterator[Problem]:
    """Report the files that other users can change, and secret ones that they can read."""
    exposed = [(file, right) for file in files if (right := _right_of_others(file))]
    for file, right in exposed[:_FILES_SHOWN_MAX]:
        yield finding(
            fact=f"Every user of this host can {right} {file.path}, which holds {file.content}.",
            why="So can every program that runs here.",
            remedy=f"sudo chmod o-{'rw' if file.is_secret else 'w'} {shlex.quote(str(file.path))}",
        )


def _right_of_others(file: File) -> str:
    """Return "change" or "read" if any user can do that to a file and must not; else ""."""
    if not file.is_reachable:
        return ""
    if file.mode & stat.S_IWOTH:
        return "change"
    return "read" if file.is_secret and file.mode & stat.S_IROTH else ""


def _certificates(facts: Facts) -> Iterator[Problem]:
    """Look for certificates that end soon, or that clients will refuse because of their names."""
    yield from _expiries(facts)
    yield from _listed_expiries(facts)
    found = known(facts.certificates)
    if not found:
        raise Skip
    for certificate in found:
        yield from _misnamed(certificate)
        if isinstance(facts.settings, SettingsFile) and (settings := facts.settings.settings):
            yield from _uncovered(certificate, settings.http.allowed_hosts)


def _uncovered(certificate: Certificate, allowed_hosts: tuple[str, ...]) -> Iterator[Problem]:
    called = (each.lower().rstrip(".") for each in allowed_hosts if certificate.use == "HTTPS")
    lacks = [each for each in called if not any(_covers(name, each) for name in certificate.names)]
    if lacks:
        yield finding(
            fact=f"The HTTPS certificate {certificate.path} is not for {', '.join(lacks)}.",
            why="Clients that call these names of http.allowed_hosts by HTTPS refuse it.",
            remedy="Have a certificate signed that contains them. A server that issues its own "
            "certificate adds them when it restarts, unless its CA has name constraints.",
            warning=True,
        )


def _expiries(facts: Facts) -> Iterator[Problem]:
    """Yield the ends of the certificates that the process uses, and of those in its files."""
    own = () if isinstance(facts.problems, Unknown) else facts.problems
    reported = [each for each in own if each.code == _EXPIRY]
    yield from reported
    for each in () if isinstance(facts.certificates, Unknown) else facts.certificates:
        # The process may know the file by a relative path.
        if not any(PurePath(each.path).name in problem.fact for problem in reported):
            yield from certificate_problems(each.use, [End(each.path, each.ends_s)], facts.now_s)


def _misnamed(certificate: Certificate) -> Iterator[Problem]:
    if not any(_covers(name, each) for name in certificate.names for each in certificate.needs):
        has = ", ".join(sorted(certificate.names)) or "no name"
        yield finding(
            fact=f"The {certificate.use} certificate {certificate.path} is for {has}.",
            why="Clients refuse it, because they expect one of these names: "
            f"{', '.join(sorted(certificate.needs))}.",
            remedy="Have a certificate signed that contains one of these names.",
        )


def _covers(name: str, wanted: str) -> bool:
    """Return whether a name in a certificate, such as `*.corp.example`, covers another name."""
    return name == wanted or (name[:2] == "*." and name[2:] == wanted.partition(".")[2])


def _open_files(facts: Facts) -> Iterator[Problem]:
    """Look for a limit of open files that is too low."""
    process = known(facts.process)
    limit, used = process.files_max, process.files_open
    if limit is None:
        raise Skip("the process does not say how many files it may open")
    is_nearly_reached = used is not None and is_near(used, limit)
    if limit < FILES_MIN or is_nearly_reached:
        yield finding(
            fact=f"{process.node} may open {limit} files, and has {used or 'few'} open.",
            why=f"Only half of them are for clients: connection {limit // 2 + 1} is refused.",
            remedy="Raise the limit: LimitNOFILE=65536 in the systemd unit, or `ulimit -n`.",
            warning=not is_nearly_reached,
        )


def _names(facts: Facts) -> Iterator[Problem]:
    """Look for programs that can't resolve the names of services."""
    lookup = known(facts.names)
    if lookup.by_port is Answer.SILENT:
        yield finding(
            fact=f"DNS port {lookup.port} of this host does not answer.",
            why="Programs that find services by DNS get no address.",
            remedy="Check dns_port, and that no firewall blocks it.",
        )
    elif lookup.by_port is Answer.MISSING:
        yield finding(
            fact=f"The DNS of this host does not know {lookup.name}.",
            why="Programs that find services by DNS get no address. With access control, DNS shows "
            "only what its token may read.",
            remedy="Give DNS a token with service:read and node:read: dns_token_file in the table "
            "[acl]. If access control is off, check that the agent reaches a server.",
            warning=True,
        )
    elif lookup.by_resolver is not Answer.FOUND:
        yield finding(
            fact=f"The resolver of this host does not know {lookup.name}.",
            why="Programs find services by DNS only if they ask the DNS port themselves.",
            remedy=f"Let the resolver forward the domain to port {lookup.port}: deploy/examples "
            "has files for dnsmasq and unbound.",
            warning=True,
        )


def _misplaced(facts: Facts) -> Iterator[Problem]:
    """Report instances at a wrong address. Never passes: only other hosts can tell."""
    for fact in facts.misplaced:
        yield finding(
            fact=fact,
            why="Its checks may pass, while every call is refused.",
            remedy="Let it listen on the published address, register another one, "
            "or add a sidecar.",
            warning=True,
        )
    raise Skip


def _restarts(facts: Facts) -> Iterator[Problem]:
    """Report units whose restart is a stop. Never passes: other supervisors are not examined."""
    settings = facts.settings.settings if isinstance(facts.settings, SettingsFile) else None
    if settings is None or settings.leave_on_terminate is not False:
        for unit in facts.stopping_units:
            yield finding(
                fact=f"`systemctl restart {PurePath(unit).stem}` sends SIGTERM, like a stop.",
                why="At each restart this host can lose its instances and locks.",
                remedy=f"sudo cp {shlex.quote(unit)} /etc/systemd/system/ && "
                "sudo systemctl daemon-reload",
                warning=True,
            )
    raise Skip


CHECKS: Final = (
    Check("published-address", "Instances listen where they are published.", _misplaced),
    Check("settings", "The settings are valid.", _settings),
    Check("registration", "The registry has this host and its services.", _registration),
    Check("process", "The process reports no other fault.", _process),
    Check("disk-space", "The disk has room.", _disk_space),
    Check("disk-kind", "The data directory is on a local disk.", _disk_kind),
    Check("secret-files", "Other users of this host can't read keys or change settings.", _secrets),
    Check("data-files", "Other users of this host can't read the data directory.", _data),
    Check(
        "certificates",
        "The certificates last 30 more days, and name this host and its allowed_hosts.",
        _certificates,
    ),
    Check("open-files", "The process may open enough files.", _open_files),
    Check("restarts", "A restart keeps instances and locks.", _restarts),
    Check("names", "Programs of this host can resolve the names of services.", _names),
)
