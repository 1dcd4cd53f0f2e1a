"""`raftreg kubernetes`: the registrar, and the commands that the Helm chart needs."""
