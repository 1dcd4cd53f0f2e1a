"""Finds the certificates of other datacenters that expire. Pure."""

from raftreg.config.certificate_ends import last_end_s
from raftreg.problems import Found, Problem
from raftreg.problems.thresholds import expiry
from raftreg.server.mesh.certificates import is_generated_pem
from raftreg.server.problems.rule import Moment


def expiring_anchors(now: Moment) -> Found:
    """Find the CAs and the imported mesh roots by which this datacenter verifies others."""
    for row in list(now.state.datacenters.values()):
        profile, subject = row.profile, f"datacenter {row.name}"
        end = expiry(last_end_s(profile.cas), now.wall_s)
        yield end and Problem(
            "datacenter_ca_expiry",
            f"The CA of {subject} {end.text}. From then on, its servers can't be reached.",
            f"Change the CA in {row.name}."
            + ("" if end.is_ahead else " Then join the datacenters again, with --replace."),
            warning=end.is_ahead,
            subject=subject,
        )
        for root in profile.roots[:1]:
            end = expiry(last_end_s(root), now.wall_s)
            if end and not is_generated_pem(root, profile.trust_domain.partition(".")[0]):
                yield Problem(
                    "datacenter_root_expiry",
                    f"The mesh root of {subject} {end.text}. From then on, calls to and from its "
                    "sidecars fail.",
                    f"Run `sudo raftreg mesh rotate-root` in {row.name}.",
                    warning=end.is_ahead,
                    subject=subject,
                )
