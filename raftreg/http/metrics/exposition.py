"""Formatter and merger for Prometheus's text format. Pure.

https://prometheus.io/docs/instrumenting/exposition_formats/#text-based-format requires all lines of
a metric family to be together, with one HELP and TYPE. The merger moves lines unchanged: parsing
and formatting them would take a hundred times as long.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from prometheus_client.core import Metric
from prometheus_client.utils import floatToGoString

#: Bounds of all histograms of request durations.
BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
_META: Final = re.compile(r"# (HELP|TYPE) ([a-zA-Z_:][a-zA-Z0-9_:]*) (.*)")
_SAMPLE: Final = re.compile(r"([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{(.*)\})? ([^ {}]+(?: -?[0-9]+)?)")
_ENDINGS: Final = ("", "_total", "_created", "_bucket", "_sum", "_count")


class NoExposition(ValueError):
    """The text is not in Prometheus's format."""


class Family(msgspec.Struct):
    """A metric family.

    Attributes:
        kind: Type: "counter", "gauge", …
        about: Help text.
        samples: Sample lines.
    """

    kind: str = "untyped"
    about: str = ""
    samples: list[str] = []


def families(page: str, labels: str) -> dict[str, Family]:
    """Split a page into families.

    Args:
        page: The text.
        labels: Labels to add to each sample, such as `proxy="web"`.

    Raises:
        NoExposition: A line is malformed.
    """
    found: dict[str, Family] = {}
    name, family = "", Family()
    for line in page.splitlines():
        meta = _META.fullmatch(line)
        if meta is not None:
            name = meta[2]
            family = found.setdefault(name, Family())
            if meta[1] == "TYPE":
                family.kind = meta[3]
            else:
                family.about = meta[3]
        elif line and not line.startswith("#"):
            sample = _SAMPLE.fullmatch(line)
            if sample is None:
                raise NoExposition(f"no sample: {line[:100]!r}")
            if not _is_sample_of(sample[1], name):
                name = sample[1]
                family = found.setdefault(name, Family())
            rest = f",{sample[2]}" if sample[2] else ""
            family.samples.append(f"{sample[1]}{{{labels}{rest}}} {sample[3]}")
    return found


def _is_sample_of(sample: str, family: str) -> bool:
    """Return whether a sample belongs to a family. Its name may have an ending such as `_total`."""
    return sample.startswith(family) and sample[len(family) :] in _ENDINGS and bool(family)


def merged(pages: Iterable[dict[str, Family]]) -> str:
    """Merge pages.

    If two have a family with different types, the samples of the later one are left out.
    """
    whole: dict[str, Family] = {}
    for page in pages:
        for name, family in page.items():
            known = whole.setdefault(name, Family(family.kind, family.about))
            if known.kind == family.kind:
                known.samples += family.samples
    return "".join(f"{line}\n" for name, family in whole.items() for line in _lines(name, family))


def _lines(name: str, family: Family) -> Iterator[str]:
    """Yield the lines of a family, with HELP and TYPE first."""
    yield f"# HELP {name} {family.about}"
    yield f"# TYPE {name} {family.kind}"
    yield from family.samples


def label(name: str, value: str) -> str:
    """Format a label, with escapes."""
    escaped = value.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
    return f'{name}="{escaped}"'


def written(family: Metric, *, begins: bool = True) -> str:
    """Format a family or a part of it, ten times as fast as `generate_latest`.

    Args:
        family: The family. Its names must not need escapes.
        begins: Write HELP and TYPE first.
    """
    lines = []
    if begins:
        name = f"{family.name}_total" if family.type == "counter" else family.name
        lines = [f"# HELP {name} {family.documentation}", f"# TYPE {name} {family.type}"]
    for sample in family.samples:
        labels = ",".join([label(*each) for each in sample.labels.items()])
        value: str = floatToGoString(sample.value)  # type: ignore[no-untyped-call]
        lines.append(f"{sample.name}{{{labels}}} {value}")
    return "".join([f"{line}\n" for line in lines])
