"""The files of the web page, and their responses."""

import hashlib
import re
from pathlib import Path
from posixpath import join, normpath

from raftreg.http.ui import routes
from raftreg.http.ui.routes import PageFiles
from tests.server.conftest import Running

VENDOR = Path(routes.__file__).parent / "static" / "vendor"


async def test_browsers_are_led_to_the_page(api: Running) -> None:
    """Other programs still get the text with the path of the API."""
    status, text, _ = await api.ask("GET", "/")
    assert (status, "/v1/openapi.json" in text) == (200, True)
    as_browser = {"headers": {"Accept": "text/html,*/*;q=0.8"}, "allow_redirects": False}
    status, _, answer = await api.ask("GET", "/", **as_browser)
    assert (status, answer.headers["Location"]) == (302, "ui/")
    assert "<title>raftreg</title>" in (await api.ask("GET", "/ui"))[1]


async def test_headers_keep_other_sites_out(api: Running) -> None:
    """Only files of this server run, and no page can frame this one."""
    for path in ("/ui/", "/ui/app.js", "/ui/vendor/preact.js"):
        status, _, answer = await api.ask("GET", path)
        assert status == 200
        policy = answer.headers["Content-Security-Policy"]
        assert "default-src 'none'; script-src 'self';" in policy
        assert "frame-ancestors 'none'" in policy
        assert answer.headers["X-Content-Type-Options"] == "nosniff"


async def test_an_unchanged_file_is_not_sent_again(api: Running) -> None:
    """The browser keeps all files but the first, until their content changes."""
    _, index, answer = await api.ask("GET", "/ui/")
    assert answer.headers["Cache-Control"] == "no-cache"
    headers = {"If-None-Match": answer.headers["ETag"]}
    assert (await api.ask("GET", "/ui/", headers=headers))[0] == 304
    (script,) = re.findall(r'src="(.*?)"', index)
    _, text, answer = await api.ask("GET", f"/ui/{script}")
    assert "immutable" in answer.headers["Cache-Control"]
    assert answer.headers["Content-Encoding"] == "gzip"
    for path in ("/ui/app.js", f"/ui/{'0' * 16}/app.js"):  # of a page that is older than the server
        _, same, answer = await api.ask("GET", path, headers={"Accept-Encoding": "identity"})
        assert (same, answer.headers["Cache-Control"]) == (text, "no-cache")


async def test_only_files_of_the_page_are_served(api: Running) -> None:
    """Neither other files nor other methods."""
    for path in ("/ui/none.js", "/ui/vendor/", "/ui/%2e%2e/routes.py", "/ui/vendor/SOURCES"):
        assert (await api.ask("GET", path))[0] == 404
    assert (await api.ask("POST", "/ui/"))[0] == 405


def test_files_name_only_each_other() -> None:
    """Every reference leads to a served file, and they are small."""
    files = PageFiles()
    named = {"index.html"}
    for name, file in files.items():
        text = file.body.decode().replace(f"{files.version}/", "")
        found = re.findall(r'(?:from|import|import\(|src=|href=|URL\()\s*"([\w./-]+\.\w+)"', text)
        named |= {normpath(join(name, "..", other)) for other in found}
        hosts = set(re.findall(r"https?://[^/\"']+", text))
        assert hosts <= {"http://www.w3.org"}, name
    named |= {
        f"views/{view}.js" for view in re.findall(r'from\("(\w+)", ', files["app.js"].body.decode())
    }
    assert named == set(files)
    assert sum(len(file.packed) for file in files.values()) < 127_000


def test_the_first_screen_needs_few_files() -> None:
    """The browser loads them at once, since `index.html` names what its modules import."""
    files = PageFiles()
    index = files["index.html"].body.decode()
    loaded = {name.partition("/")[2] for name in re.findall(r'(?:src|href)="(.*?)"', index)}
    needed, missing = set(), {"app.js", "views/services.js"}
    while missing:
        name = missing.pop()
        needed.add(name)
        imports = re.findall(r'from ?"(.*?)"', files[name].body.decode())
        missing |= {normpath(join(name, "..", other)) for other in imports} - needed
    assert needed == {name for name in loaded if name.endswith(".js")}
    assert sum(len(files[name].packed) for name in loaded) < 41_500


def test_the_libraries_are_the_published_ones() -> None:
    """Each copy has the hash that SOURCES notes, after the one change is reverted."""
    sources = (VENDOR / "SOURCES").read_text()
    noted = dict(re.findall(r"^(\S+) is .*?^sha256: (\w+)$", sources, re.MULTILINE | re.DOTALL))
    copies = {path.name: path.read_bytes() for path in VENDOR.glob("*.js")}
    del copies["preact.js"]  # raftreg's own file
    hooks = copies["preact-hooks.js"]
    copies["preact-hooks.js"] = hooks.replace(b'from"./preact-core.js"', b'from"preact"')
    assert {name: hashlib.sha256(body).hexdigest() for name, body in copies.items()} == noted
