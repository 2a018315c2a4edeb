package bus

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// maxLineBytes limits a line on a link. It keeps the line that a broker derives from it below the 64 KiB at which a link closes.
const maxLineBytes = 2 * maxDefinitionBytes

// errForged reports output that a bus would not send unless an app had manipulated it.
var errForged = errors.New("forged operation")

// outputFilter checks what a bus sends on the leaf node connection of one account.
//
// The account can choose every byte of that output. It can pose as the upstream of a mirror, and the nats-server copies text from
// an upstream into its protocol unchecked. The filter therefore passes only what the account could do as a client: publishing, and
// subscribing within a limit.
type outputFilter struct {
	// subscriptions holds the subject and queue group of each subscription. tokens is their total cost, and limit its maximum.
	subscriptions map[string]bool
	tokens, limit int
}

// newOutputFilter returns a filter for a new connection. It allows each stream and consumer the subjects of the largest definition,
// and as much again for JetStream's own subscriptions.
func newOutputFilter(q quota) *outputFilter {
	return &outputFilter{subscriptions: map[string]bool{}, limit: 2 * maxDefinitionTokens * (q.streams + q.consumers)}
}

// check reports whether to pass f to the broker. It returns errForged if the connection must end.
func (o *outputFilter) check(f frame) (pass bool, err error) {
	if bytes.IndexByte(f.raw, '\n') <= maxLineBytes {
		switch f.verb {
		case "LMSG", "HMSG", "PING", "PONG":
			return true, nil
		case "LS+", "LS-":
			return o.count(f)
		}
	}
	return false, fmt.Errorf("%w %.100q", errForged, f.raw)
}

// count records an operation of the form "LS+ SUBJECT [QUEUE WEIGHT]" or "LS- SUBJECT [QUEUE]".
func (o *outputFilter) count(f frame) (pass bool, err error) {
	key := strings.TrimSuffix(strings.TrimPrefix(string(f.raw), f.verb+" "), "\r\n")
	args := strings.Split(key, " ")
	if slices.Contains(args, "") { // The broker would compute another key.
		return false, fmt.Errorf("%w %.100q", errForged, f.raw)
	}
	hasWeight := f.verb == "LS+" && len(args) == 3
	if hasWeight {
		key = args[0] + " " + args[1]
	}
	cost := 1 + strings.Count(key, ".") + len(key)/(maxDefinitionBytes/maxDefinitionTokens)
	switch subscribed := o.subscriptions[key]; {
	case f.verb == "LS+" && !subscribed:
		o.subscriptions[key] = true
		o.tokens += cost
	case f.verb == "LS-" && subscribed:
		delete(o.subscriptions, key)
		o.tokens -= cost
	default: // The broker counts each repetition, so other buses would keep the subscription forever.
		return hasWeight, nil
	}
	if o.tokens > o.limit {
		return false, fmt.Errorf("%w: the subscriptions have more than %d tokens", errForged, o.limit)
	}
	return true, nil
}
