// Package api holds the generated client, which is not checked in.
package api

//go:generate go tool oapi-codegen -config config.yaml ../../../docs/reference/openapi.yaml
