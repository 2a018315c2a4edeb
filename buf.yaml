version: v2
modules:
  - path: api
  # An unmodified copy of protovalidate's schema, so that a build needs no schema registry.
  - path: tools/protovalidate
lint:
  use: [STANDARD]
  ignore: [tools/protovalidate]
breaking:
  use: [WIRE_JSON]
