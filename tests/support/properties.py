"""Number of examples for a property that needs more or fewer than others."""

from hypothesis import settings

USUAL_EXAMPLES = 100


def examples(count: int) -> int:
    """Return `count` for `make test-all`; other profiles of Hypothesis scale it as they do 100."""
    return max(count * settings().max_examples // USUAL_EXAMPLES, 1)
