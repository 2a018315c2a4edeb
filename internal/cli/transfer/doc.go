// Package transfer moves disk data between local files and the API: it opens sources, uploads them,
// keeps output files from being overwritten and shows progress bars. The parsing and conversion of image
// formats belong in other packages.
package transfer
