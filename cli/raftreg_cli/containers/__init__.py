"""`raftreg containers`: registers the containers of Docker or Podman at the agent of their host.

command     options and signals
registrar   follows the engine, and writes to the agent
engine      requests to the engine
container   a container as the engine describes it. Pure
instances   labels and ports to instances. Pure
plan        differences between these instances and the agent's. Pure
"""
