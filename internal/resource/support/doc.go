// Package support builds support bundles. It decides which files a bundle contains and where
// they go. Each server produces and redacts its own diagnostics in package servers.
package support
