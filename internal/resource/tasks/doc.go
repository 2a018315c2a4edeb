// Package tasks records long operations as tasks, and implements TaskService.
//
// The table in operations.go lists the RPCs that are tasks. An attached task lasts as long as its
// call, and the Recorder of the serving daemon writes its record. A detached task continues after
// its call has returned, and PlanPass derives its progress from the catalog. No operation depends
// on its task record. See docs/decisions/0094.
package tasks
