package resource

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// PlainHints wraps each text in a Hint message that has no suggested actions.
func PlainHints(texts []string) (hints []*argonv1.Hint) {
	for _, text := range texts {
		hints = append(hints, record.Hint(text))
	}
	return hints
}

// Texts returns the text of each hint.
func Texts(hints []*argonv1.Hint) (texts []string) {
	for _, h := range hints {
		texts = append(texts, h.GetText())
	}
	return texts
}

// Actionable returns the hints that add something to their text: remedies or a subject. It skips nil hints.
func Actionable(hints ...*argonv1.Hint) (kept []*argonv1.Hint) {
	for _, h := range hints {
		if len(h.GetRemedies()) > 0 || h.GetSubjectId() != "" {
			kept = append(kept, h)
		}
	}
	return kept
}
