// Package apiview computes what the API reports about servers, machines and volumes: the response
// messages, called views, with their health, progress and warnings. Its functions only read a
// catalog state. Code that changes the catalog belongs in the packages that implement API
// operations.
package apiview
