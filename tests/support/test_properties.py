import importlib
import sys

from hypothesis import given, settings
from hypothesis import strategies as st


def test_examples_do_not_depend_on_imported_modules(tmp_path, monkeypatch):
    def drawn():
        found = []

        @settings(derandomize=True, max_examples=200)
        @given(st.text())
        def draw(text):
            found.append(text)

        draw()
        return found

    before = drawn()
    (tmp_path / "words.py").write_text(f"WORDS = {[f'word {n}' for n in range(1000)]}")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "words", importlib.import_module("words"))
    assert drawn() == before
