package record

import (
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Hint returns a warning or a problem description with its remedies. The text never names a CLI
// command. An API response carries the text twice: in a plain string field, and in the hint.
func Hint(text string, remedies ...*argonv1.Remedy) *argonv1.Hint {
	return &argonv1.Hint{Text: text, Remedies: remedies}
}

// Hintf returns a hint with formatted text and no remedies.
func Hintf(format string, args ...any) *argonv1.Hint {
	return Hint(fmt.Sprintf(format, args...))
}

// PrefixHint returns a copy of the hint h with prefix prepended to its text. The remedies are
// unchanged.
func PrefixHint(prefix string, h *argonv1.Hint) *argonv1.Hint {
	return Hint(prefix+h.GetText(), h.GetRemedies()...)
}
