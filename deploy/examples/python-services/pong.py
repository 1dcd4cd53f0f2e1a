import requests
from flask import Flask

from raftreg.service import register
from raftreg.service.requests import MeshAdapter

app = register(Flask(__name__), "pong")
http = requests.Session()
http.mount("http://", MeshAdapter("pong"))


@app.get("/<int:left>")
def play(left: int) -> list[str]:
    return ["pong", *(http.get(f"http://ping/{left - 1}").json() if left else [])]
