// Package completion provides shell completion for arguments and flag values, including the names
// of records in the cluster. A failed lookup yields no candidates and is never reported.
package completion
