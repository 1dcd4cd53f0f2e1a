"""`raftreg tls`: a certificate authority and certificates as files."""
