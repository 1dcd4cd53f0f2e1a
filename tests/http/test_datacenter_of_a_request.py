"""The parameter `dc`."""

from __future__ import annotations

import pytest

from raftreg.http.error_responses import NoPathToDatacenter, check_datacenter


def test_the_case_of_letters_does_not_count() -> None:
    """Programs ask for "eu" where Consul's file has "EU", since Consul turns it into lower case."""
    check_datacenter("eu", "EU")
    with pytest.raises(NoPathToDatacenter):
        check_datacenter("us", "EU")
