"""Programs at both ends of long connections. Each prints a line when a connection begins or ends.

`python3 connections.py serve PORT` listens. With `idle PORT` both ends are silent, and with
`busy PORT` both send all the time.
"""

# ruff: noqa: TID251 (a program of its own, without an event loop)

import socket
import sys
import threading
import time
from contextlib import suppress

role, address = sys.argv[1], ("127.0.0.1", int(sys.argv[2]))


def log(event):
    sys.stdout.write(f"{event} {role} {address[1]} {time.time():.0f}\n")
    sys.stdout.flush()


def hold(sock, is_busy):
    log("open")
    with suppress(OSError), sock:
        while is_busy:
            sock.send(b".")
            time.sleep(0.5)
        sock.recv(1)
    log("ended")


def answer(sock):
    if first := sock.recv(1):
        sock.send(first)
        hold(sock, first == b"b")


if role == "serve":
    listener = socket.create_server(address)
    while True:
        threading.Thread(target=answer, args=listener.accept()[:1]).start()
while True:
    with suppress(OSError), socket.create_connection(address) as connection:
        connection.send(role[:1].encode())
        if connection.recv(1):
            hold(connection, role == "busy")
            break
    time.sleep(0.5)
