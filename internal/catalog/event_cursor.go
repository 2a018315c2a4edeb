package catalog

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// ErrCursor reports a cursor that is malformed or refers to a revision that the catalog has not
// reached, as after a restore.
var ErrCursor = errors.New("invalid event cursor")

// EventCursor is a position in the commit order of events. An event ID alone cannot serve as a
// position, because it is chosen before the event is written.
type EventCursor struct {
	revision int64
	// id is the ID of the last event delivered at the cursor's revision, or "" for none.
	id string
}

// ParseEventCursor is the inverse of [EventCursor.String].
func ParseEventCursor(text string) (EventCursor, error) {
	number, id, ok := strings.Cut(text, ":")
	revision, err := strconv.ParseInt(number, 10, 64)
	if !ok || err != nil || revision < 1 {
		return EventCursor{}, fmt.Errorf("%w %.60q", ErrCursor, text)
	}
	return EventCursor{revision, id}, nil
}

// String encodes the cursor.
func (c EventCursor) String() string { return fmt.Sprintf("%d:%s", c.revision, c.id) }

func (c EventCursor) compare(o EventCursor) int {
	return cmp.Or(cmp.Compare(c.revision, o.revision), cmp.Compare(c.id, o.id))
}

// before returns the cursor position just before the event at c. That position is after all earlier
// events of the same transaction.
func (c EventCursor) before() EventCursor {
	if last := len(c.id) - 1; last >= 0 {
		c.id = c.id[:last] + string(rune(c.id[last]-1)) + "~" // "~" sorts after all characters used in IDs
	}
	return c
}
