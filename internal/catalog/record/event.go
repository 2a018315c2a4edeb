package record

import (
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// MachineEvent is what happened to a machine. The reason is a word that never changes,
// the message is for people.
// What happens to a copy of a program is called as it is with a machine.
func MachineEvent(m *argonv1.Machine, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event(Noun(m), m.GetMeta(), severity, strings.Replace(reason, "machine-", Noun(m)+"-", 1), message)
}

// AppEvent is what happened to a program.
func AppEvent(g *argonv1.App, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event("app", g.GetMeta(), severity, reason, message)
}

// VolumeEvent is what happened to a volume.
func VolumeEvent(v *argonv1.Volume, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event("volume", v.GetMeta(), severity, reason, message)
}

// ServerEvent is what happened to a server.
func ServerEvent(s *argonv1.Server, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event("server", s.GetMeta(), severity, reason, message)
}

// ImageEvent is what happened to an image.
func ImageEvent(i *argonv1.Image, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return event("image", i.GetMeta(), severity, reason, message)
}

func event(kind string, about *argonv1.Meta, severity argonv1.Severity, reason, message string) *argonv1.Event {
	return &argonv1.Event{
		Severity: severity, Kind: kind, SubjectId: about.GetId(), SubjectName: about.GetName(),
		Reason: reason, Message: message,
	}
}

// AuditKind is the kind of the events that say who has asked for what.
const AuditKind = "audit"
