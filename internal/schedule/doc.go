// Package schedule holds the cluster's pure decisions: where workloads and replicas belong (placement, balance), what
// happens to a workload next (workload), and which instances an app has (appplan). Its subpackages are functions of
// catalog records, and do no I/O. The controller and the agents carry out their results.
package schedule
