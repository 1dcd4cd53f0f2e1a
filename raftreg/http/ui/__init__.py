"""The web page at `/ui/`: static files that read the HTTP API from the browser."""
