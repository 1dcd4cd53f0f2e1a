import httpx
from fastapi import FastAPI

from raftreg.service import register
from raftreg.service.httpx import MeshTransport

app = register(FastAPI(), "ping")
http = httpx.AsyncClient(transport=MeshTransport("ping"))


@app.get("/{left}")
async def play(left: int) -> list[str]:
    rest = (await http.get(f"http://pong/{left - 1}")).json() if left else []
    return ["ping", *rest]
