// Package history keeps the resource usage of servers, workloads and apps for one day.
//
// Every server samples its own counters and pushes the samples to the collectors, which are up to
// three voters. A collector stores each series in fixed-size ring buffers, outside the catalog. A
// query merges the samples of all live collectors. See decision 0095.
//
// Package meter reads the counters, and package usage authorizes callers.
package history
