package counter

import (
	"bufio"
	"fmt"
	"net"
)

// TallyPort is the guest's port for the program in test/guest/counter/tally.go, which counts in memory and on its disk.
const TallyPort = "9"

// Tally is one connection to that program. It is not safe for concurrent use.
type Tally struct {
	conn    net.Conn
	answers *bufio.Reader
	count   int
	random  string
}

// NewTally uses a new connection, which the caller closes.
func NewTally(conn net.Conn) *Tally {
	return &Tally{conn: conn, answers: bufio.NewReader(conn), random: "none"}
}

// Next returns the next number. It fails if the guest has forgotten its last answer, or if its disk and its memory differ.
func (t *Tally) Next() (count int, _ error) {
	if _, err := fmt.Fprintln(t.conn); err != nil {
		return 0, err
	}
	line, err := t.answers.ReadString('\n')
	if err != nil {
		return 0, err
	}
	var random, previous string
	if _, _ = fmt.Sscan(line, &count, &random, &previous); count != t.count+1 || previous != t.random {
		return 0, fmt.Errorf("answer %d is %q, after the random number %s", t.count+1, line, t.random)
	}
	t.count, t.random = count, random
	return count, nil
}
