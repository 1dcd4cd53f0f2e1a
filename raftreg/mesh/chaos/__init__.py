"""Decisions about chaos experiments, and findings about services that would not survive one."""
