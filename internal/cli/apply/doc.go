// Package apply implements "argon apply", which compares declarative files with the cluster and
// makes the API calls that remove the differences. It parses arguments and prints results; cluster
// rules belong behind the API.
package apply
