package catalogtest

import (
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// One key is a register: it is read, and written by compare-and-swap on the revision that was
// read.
type (
	// Input is what a client asks for.
	Input struct {
		Write bool
		// Expect is the revision that the write builds on, Value what it writes.
		Expect int64
		Value  uint64
	}
	// Output is what it was told.
	Output struct {
		// Refused: the key is at another revision. Unknown: etcd went away in the middle.
		Refused, Unknown bool
		Revision         int64
		Value            uint64
	}
	// Register is what there is.
	Register struct {
		// Revision is -1 after a write whose outcome nobody was told.
		Revision int64
		Value    uint64
	}
)

func step(st Register, in Input, out Output) []Register {
	if !in.Write {
		seen := Register{Revision: out.Revision, Value: out.Value}
		if out.Unknown {
			return []Register{st}
		}
		if st.Value == seen.Value && (st.Revision == seen.Revision || st.Revision == -1) {
			return []Register{seen}
		}
		return nil
	}
	may := st.Revision == in.Expect
	switch {
	case out.Unknown && may:
		return []Register{st, {Revision: -1, Value: in.Value}}
	case out.Unknown || out.Refused && !may:
		return []Register{st}
	case !out.Refused && may && out.Revision > st.Revision:
		return []Register{{Revision: out.Revision, Value: in.Value}}
	}
	return nil
}

// Model is a register that begins so.
func Model(first Register) porcupine.Model {
	model := porcupine.NondeterministicModel{
		Init: func() []any { return []any{first} },
		Step: func(state, input, output any) []any {
			var next []any
			for _, st := range step(state.(Register), input.(Input), output.(Output)) {
				next = append(next, st)
			}
			return next
		},
		Equal: func(a, b any) bool { return a == b },
	}
	return model.ToModel()
}

// History collects what clients did, for porcupine. Safe for concurrent use.
type History struct {
	began   time.Time
	mu      sync.Mutex
	clients int
	ops     []porcupine.Operation
}

// NewHistory begins now.
func NewHistory() *History { return &History{began: time.Now()} }

// Client makes a client's number. After an unknown outcome, a client is a new one, since the
// old one's operation has not ended.
func (h *History) Client() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clients++
	return h.clients
}

// Record has a client do something.
func (h *History) Record(client int, in Input, do func() Output) Output {
	call := time.Since(h.began).Nanoseconds()
	out := do()
	end := time.Since(h.began).Nanoseconds()
	if out.Unknown && !in.Write {
		return out // nothing follows from it
	}
	if out.Unknown {
		end = 1 << 62 // it may still happen at any time
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, porcupine.Operation{ClientId: client, Input: in, Call: call, Output: out, Return: end})
	return out
}

// Check reports whether all that clients saw is what one register could have shown, and how
// many operations there were.
func (h *History) Check(first Register, timeout time.Duration) (porcupine.CheckResult, int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return porcupine.CheckOperationsTimeout(Model(first), h.ops, timeout), len(h.ops)
}
