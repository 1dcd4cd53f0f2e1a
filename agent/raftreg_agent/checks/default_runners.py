"""The runner for each kind of check."""

from raftreg.schema.catalog.checks import CheckKind
from raftreg_agent.checks.docker import DockerRunner
from raftreg_agent.checks.grpc import GrpcRunner
from raftreg_agent.checks.h2ping import H2PingRunner
from raftreg_agent.checks.http import HttpRunner
from raftreg_agent.checks.os_service import OsServiceRunner
from raftreg_agent.checks.runners import Runner
from raftreg_agent.checks.script import ScriptRunner
from raftreg_agent.checks.tcp import TcpRunner, UdpRunner


def default_runners(*, programs: bool = False) -> dict[CheckKind, Runner]:
    """Create a runner for each kind of check that the agent probes.

    TTL and alias checks have none: their status is set by API clients or copied from other checks.

    Args:
        programs: True if Docker checks may run programs in containers; otherwise they are critical.
            `Registrations.admit` refuses script checks in that case, so their runner needs no flag.
    """
    return {
        CheckKind.HTTP: HttpRunner(),
        CheckKind.TCP: TcpRunner(),
        CheckKind.UDP: UdpRunner(),
        CheckKind.GRPC: GrpcRunner(),
        CheckKind.H2PING: H2PingRunner(),
        CheckKind.SCRIPT: ScriptRunner(),
        CheckKind.DOCKER: DockerRunner(allowed=programs),
        CheckKind.OS_SERVICE: OsServiceRunner(),
    }
