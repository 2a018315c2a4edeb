package resource

// Sender sends a stream of responses to the caller of an operation.
type Sender[Res any] interface {
	Send(*Res) error
}

// Stream is a bidirectional stream between an operation and its caller.
type Stream[Req, Res any] interface {
	Sender[Res]
	// Receive returns an error that wraps io.EOF after the last request.
	Receive() (*Req, error)
}
