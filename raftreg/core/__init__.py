"""The replicated state machine of the registry, as pure functions and data.

Reading order: `commands` (all inputs), `state` (all tables), `apply` (one command's effect),
`reads` (queries). `levels` explains upgrades. Each folder has the tables and rules of a subject.
"""
