"""Parts of the scenario `holds`: the stored data, the inputs, and the measurement of a hold.

A hold is the CPU time that the thread of an event loop uses between two responses to a trivial
request. In that time the process answers nobody else, and sends no Raft heartbeat.
"""
