"""`raftreg chaos`: chaos experiments."""
