"""Access control: rules, rights, and the tables of tokens, policies and roles.

The rule language, the fixed ids and the meaning of the rules are Consul's:
https://developer.hashicorp.com/consul/docs/security/acl/acl-rules
"""
