"""A registry to send requests to."""

from tests.cli.conftest import dev

__all__ = ["dev"]
