package record

import (
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// MachineEvent returns an event about a machine. reason is a stable identifier, and message is for
// humans. The word "machine" in the reason is replaced with the record's [Noun].
func MachineEvent(m *catalogv1.Machine, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event(Noun(m), m.GetMeta(), severity, strings.Replace(reason, "machine-", Noun(m)+"-", 1), message)
}

// AppEvent returns an event about an app. For a share, "app-" in the reason is replaced with
// "share-".
func AppEvent(app *catalogv1.App, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event(AppNoun(app), app.GetMeta(), severity, strings.Replace(reason, "app-", AppNoun(app)+"-", 1), message)
}

// VolumeEvent returns an event about a volume.
func VolumeEvent(v *catalogv1.Volume, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event("volume", v.GetMeta(), severity, reason, message)
}

// ServerEvent returns an event about a server.
func ServerEvent(s *argonv1.Server, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event("server", s.GetMeta(), severity, reason, message)
}

// ImageEvent returns an event about an image.
func ImageEvent(i *catalogv1.Image, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event("image", i.GetMeta(), severity, reason, message)
}

// InternalErrorEvent returns the event for a bug that prevents the work on a record of any kind.
func InternalErrorEvent(kind string, about *argonv1.Meta, message string) *argonv1.Event {
	return event(kind, about, argonv1.Severity_SEVERITY_ERROR, "internal-error", message)
}

func event(kind string, about *argonv1.Meta, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return &argonv1.Event{
		Severity: severity, Kind: kind, SubjectId: about.GetId(), SubjectName: about.GetName(), Project: about.GetProject(),
		Reason: reason, Message: message,
	}
}

// AuditKind is the kind of audit events, which record who requested what.
const AuditKind = "audit"
