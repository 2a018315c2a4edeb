package supervisor

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
)

// op is the type of a request.
type op string

const (
	opReady    op = "ready"
	opDeadline op = "deadline"
	opStart    op = "start"
	opKill     op = "kill"
	opList     op = "list"
	opLimit    op = "limit"
	opAbout    op = "about"
	opKeep     op = "keep"
	opDrop     op = "drop"
	opLower    op = "lower"
	opStatus   op = "status"
	opExits    op = "exits"
	opPermit   op = "permit"
	opResume   op = "resume"
	opGuests   op = "guests"
	opServices op = "services"
)

// request is one JSON line from the daemon. Each request gets exactly one response, but responses
// can arrive out of order.
type request struct {
	Seq     uint64        `json:"seq"`
	Op      op            `json:"op"`
	Until   time.Duration `json:"until,omitempty"`
	Process *proc.Process `json:"process,omitempty"`
	ID      string        `json:"id,omitempty"`
	Limits  cgroup.Limits `json:"limits,omitzero"`
	// Checked is the argument of Client.Resume, and Permits that of Client.Permit.
	Checked time.Duration            `json:"checked,omitempty"`
	Permits map[string]time.Duration `json:"permits,omitempty"`
	// Serving and Text are forwarded to the service manager. Serving means that startup is
	// complete, and Text is the status line.
	Serving bool   `json:"serving,omitempty"`
	Text    string `json:"text,omitempty"`
	// Group and Services are the arguments of Client.SetServices.
	Group    string         `json:"group,omitempty"`
	Services []proc.Service `json:"services,omitempty"`

	// file is sent as ancillary data with the line.
	file *os.File
}

// About describes the supervisor's mechanisms for killing and limiting guests.
type About struct {
	// Text is a one-line summary.
	Text string `json:"text"`
	// CPU and Memory report which limits are supported.
	CPU    bool        `json:"cpu"`
	Memory bool        `json:"memory"`
	Groups cgroup.Dirs `json:"groups"`
}

// response is one JSON line from the supervisor. It is either the reply to a request or, if Seq is
// 0, a notification that a guest has exited.
type response struct {
	Seq    uint64         `json:"seq,omitempty"`
	Error  string         `json:"error,omitempty"`
	Code   string         `json:"code,omitempty"`
	PID    int            `json:"pid,omitempty"`
	Guests []proc.Running `json:"guests,omitempty"`
	Exited string         `json:"exited,omitempty"`
	// Exit describes the exit that this notification reports. Exits lists earlier exits, in reply
	// to an opExits request.
	Exit   *proc.Exit  `json:"exit,omitempty"`
	Exits  []proc.Exit `json:"exits,omitempty"`
	About  *About      `json:"about,omitempty"`
	Fenced []Guest     `json:"fenced,omitempty"`
	// Stopping is the result of Client.SetServices.
	Stopping []string `json:"stopping,omitempty"`
	// Next is when the supervisor must next enforce the fence. Every message carries it, so that the
	// daemon can check on the supervisor at that time.
	Next time.Duration `json:"next,omitempty"`
}

// codes maps wire codes to sentinel errors.
var codes = map[string]error{"deadline": ErrDeadline, "exists": proc.ErrExists, "limit": proc.ErrCannotLimit}

// fail records err in the response.
func (a *response) fail(err error) {
	if err == nil {
		return
	}
	a.Error = err.Error()
	for code, known := range codes {
		if errors.Is(err, known) {
			a.Code = code
		}
	}
}

// err returns the error recorded in the response.
func (a *response) err() error {
	switch known := codes[a.Code]; {
	case known != nil:
		return known
	case a.Error != "":
		return errors.New(a.Error)
	}
	return nil
}

// maxLine is the maximum line length in bytes. It allows for a list of several thousand guests.
const maxLine = 1 << 20

// lines returns a scanner that yields one message per line.
func lines(r io.Reader) *bufio.Scanner {
	s := bufio.NewScanner(r)
	s.Buffer(make([]byte, 0, 4096), maxLine)
	return s
}

// parseRequest parses and validates a request. It must not panic on any input, because that would
// crash the supervisor.
func parseRequest(line []byte) (request, error) {
	var r request
	if err := json.Unmarshal(line, &r); err != nil {
		return r, fmt.Errorf("decode request: %w", err)
	}
	switch {
	case r.Seq == 0:
		return r, errors.New("supervisor request has no sequence number")
	case r.Op == opStart && r.Process == nil:
		return r, errors.New("start request does not specify a process")
	}
	switch r.Op {
	case opReady, opDeadline, opStart, opKill, opList, opLimit, opAbout, opKeep, opDrop, opLower, opStatus, opExits,
		opPermit, opResume, opGuests, opServices:
		return r, nil
	}
	return r, fmt.Errorf("unknown operation %q", r.Op)
}
