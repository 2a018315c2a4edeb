// Package redundancy reports servers that respond on only one of their two networks
// (docs/decisions/0084).
//
// Only the leader probes, so the failure of a switch causes one event regardless of the size of the
// cluster. The results are informational. Package multipath fails connections over, and does not
// depend on them.
//
// Links holds each server's own verdicts, from which the overlay networks choose their path and the status warns.
package redundancy
