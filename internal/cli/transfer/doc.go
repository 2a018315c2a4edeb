// Package transfer moves disk data between local files and the API: it opens sources, uploads them,
// keeps output files from being overwritten and shows progress bars. The server, not this package,
// parses and converts image formats.
package transfer
