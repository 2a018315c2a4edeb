// Package transfer moves disk data between local files and the API: it opens sources, uploads
// them, guards output files and shows progress bars. The server, not this package, parses and
// converts image formats.
package transfer
