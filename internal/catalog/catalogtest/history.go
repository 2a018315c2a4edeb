package catalogtest

import (
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// These types model one key as a register. A client reads the register, and writes it with a
// compare-and-swap on the revision that it read.
type (
	// Input is a client's request.
	Input struct {
		Write bool
		// Expect is the revision that the write expects, and Value is the value to write.
		Expect int64
		Value  uint64
	}
	// Output is the response to an Input.
	Output struct {
		// Refused means that the key was at another revision. Unknown means that etcd failed during
		// the operation.
		Refused, Unknown bool
		Revision         int64
		Value            uint64
	}
	// Register is the state of the key.
	Register struct {
		// Revision is -1 after a write with an unknown outcome.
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

// Model returns the porcupine model of a register with the given initial state.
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

// History records client operations for porcupine. It is safe for concurrent use.
type History struct {
	began   time.Time
	mu      sync.Mutex
	clients int
	ops     []porcupine.Operation
}

// NewHistory returns an empty history that starts now.
func NewHistory() *History { return &History{began: time.Now()} }

// Client returns a new client ID. A client must take a new ID after an operation with an unknown
// outcome, because the checker treats that operation as never completing.
func (h *History) Client() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clients++
	return h.clients
}

// Record calls do and records it as an operation of the client.
func (h *History) Record(client int, in Input, do func() Output) Output {
	call := time.Since(h.began).Nanoseconds()
	out := do()
	end := time.Since(h.began).Nanoseconds()
	if out.Unknown && !in.Write {
		return out // a failed read constrains nothing
	}
	if out.Unknown {
		end = 1 << 62 // the write may still take effect at any time
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, porcupine.Operation{ClientId: client, Input: in, Call: call, Output: out, Return: end})
	return out
}

// Check returns whether the recorded history is linearizable, and the number of operations.
func (h *History) Check(first Register, timeout time.Duration) (porcupine.CheckResult, int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return porcupine.CheckOperationsTimeout(Model(first), h.ops, timeout), len(h.ops)
}
