package resource

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// RecordEvent appends an event to the event log. A failure is only logged, because the action has
// already happened.
func (env *Env) RecordEvent(ctx context.Context, severity argonv1.Severity, kind, id, name, reason, message string) {
	bounded, cancel := env.Store.WithTimeout(context.WithoutCancel(ctx))
	defer cancel()
	err := env.Store.Events.Append(bounded, &argonv1.Event{
		Severity: severity, Kind: kind, SubjectId: id, SubjectName: name, Project: ProjectFrom(ctx),
		ServerId: env.ServerID, Reason: reason, Message: message,
	})
	if err != nil {
		env.Log.Warn("failed to append an event to the event log", "event", reason, "err", err)
	}
}
