"""The sentence that a person reads when a request is refused."""

import pytest

from raftreg.client.failures import classify


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"No such key\n", "No such key"),
        (
            b'{"Healthy":false,"Servers":[{"Name":"a"}]}',
            "the server answered 429 without a message",
        ),
        (b'{"message":"slow down","code":1}', "slow down"),
        (b'{"Errors":[{"OpIndex":0,"What":"key is locked"}]}', "key is locked"),
        (b'"in quotes"', "in quotes"),
        (b"<html><body>Bad Gateway</body></html>", "the server answered 429 without a message"),
        (b"{broken", "{broken"),
        (b"[" * 8000 + b"]" * 8000, "the server answered 429 without a message"),
        (b"[" + b"1," * 10_000 + b"1]", "the server answered 429 without a message"),
        (b"[]", "the server answered 429 without a message"),
        (b"", "the server answered 429 without a message"),
    ],
)
def test_the_message_is_a_sentence_and_never_data(body: bytes, message: str) -> None:
    """Errors in JSON give their text, and data or a page of HTML is not shown as one."""
    assert classify(429, body, {}).message == message
