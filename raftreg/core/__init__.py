"""The replicated state machine of the registry, as pure functions and data.

Reading order: `commands` (all inputs), `state` (all tables), `apply` (one command's effect),
`reads` (queries). `levels` explains upgrades, and `former_rules` the replay of old logs. Each
folder has the tables and rules of a subject.
"""
