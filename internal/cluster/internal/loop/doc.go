// Package loop provides helpers for the background loops of the cluster packages. It holds no
// cluster state.
package loop
