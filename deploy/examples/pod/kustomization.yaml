resources: [api.yaml, web.yaml, report.yaml]

patches:
  - path: mesh.yaml
    target: {labelSelector: mesh=raftreg}

configMapGenerator:
  - {name: api-definition, files: [api.json]}
  - {name: greeter, files: [greeter.py]}
