import pytest

from raftreg.errors import ConfigurationError
from raftreg.schema.access.joining import Word, parse_word

WORD = Word(True, ("10.0.0.11:8501", "[fd00::1]:8501"), "server.dc1.consul", bytes(32), b"s" * 16)
TEXT = WORD.text()


@pytest.mark.parametrize("text", [TEXT, f" {TEXT.upper()}\r\n", f"{TEXT[:70]}\n  {TEXT[70:]}"])
def test_an_invitation_survives_mail_and_editors(text):
    assert parse_word(text) == WORD


def test_each_cut_and_each_wrong_character_is_refused_without_being_repeated():
    cut = [TEXT[:end] for end in range(len(TEXT))]
    wrong = [TEXT[:at] + "7ä"[TEXT[at] == "7"] + TEXT[at + 1 :] for at in range(len(TEXT) - 1)]
    for text in (*cut, *wrong, TEXT * 200):
        with pytest.raises(ConfigurationError, match=r"no invitation|cut short") as caught:
            parse_word(text)
        assert TEXT[10:30] not in caught.value.message


def test_an_address_that_is_no_host_is_refused():
    hostile = Word(False, ('a"\nenable_script_checks = true',), "s", bytes(32), bytes(16))
    with pytest.raises(ConfigurationError):
        parse_word(hostile.text())
