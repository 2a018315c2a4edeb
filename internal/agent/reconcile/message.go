package reconcile

import (
	"strings"
)

// maxMessageBytes limits a status reason, an event's message and a logged error.
const maxMessageBytes = 4096

// Sanitize makes text that may quote an image or a guest safe to store in the catalog: valid UTF-8,
// as protobuf requires, and at most maxMessageBytes long. It keeps both ends of a longer text,
// because an error starts with the operation and ends with the cause.
func Sanitize(text string) string {
	const ellipsis = " ... "
	text = strings.ToValidUTF8(text, "?")
	if len(text) <= maxMessageBytes {
		return text
	}
	keep := (maxMessageBytes - len(ellipsis)) / 2
	return strings.ToValidUTF8(text[:keep]+ellipsis+text[len(text)-keep:], "")
}
