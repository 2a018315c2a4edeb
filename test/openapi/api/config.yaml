package: api
output: client.gen.go
generate: {models: true, client: true}
output-options: {response-type-suffix: Result}
