// Package reconcile contains what the agent's reconcilers share: the Plan that a pass fills with jobs, the
// Runner that executes those jobs with retries and backoff, and the Env that gives access to the catalog.
//
// It holds no state about machines, volumes, replicas or images, and makes no decisions about them.
package reconcile
