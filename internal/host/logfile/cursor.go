package logfile

import (
	"errors"
	"fmt"
)

// ErrCursor reports a malformed cursor.
var ErrCursor = errors.New("invalid log cursor")

// Cursor is a position in a log. It stays valid when the file is rotated and when the reader or
// the writer is restarted. The zero Cursor is the beginning.
type Cursor struct {
	inode  uint64
	offset int64
}

// ParseCursor is the inverse of [Cursor.String].
func ParseCursor(text string) (c Cursor, err error) {
	if _, err := fmt.Sscanf(text, "%d:%d", &c.inode, &c.offset); err != nil || c.String() != text {
		return Cursor{}, fmt.Errorf("%w %.60q", ErrCursor, text)
	}
	return c, nil
}

// String encodes the cursor.
func (c Cursor) String() string { return fmt.Sprintf("%d:%d", c.inode, c.offset) }
