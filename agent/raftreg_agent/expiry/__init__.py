"""The lease of this host, without which its instances leave discovery."""
