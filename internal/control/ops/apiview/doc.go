// Package apiview computes what the API reports about servers, machines and volumes: their views,
// health, progress and warnings. Its functions only read a catalog state. Code that changes the
// catalog belongs in the operation packages.
package apiview
