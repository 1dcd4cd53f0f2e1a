"""The background thread of the blocking clients, also after a fork and under gevent."""
