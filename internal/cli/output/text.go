package output

// Text returns a column of uncolored text.
func Text[T any](name string, value func(T) string) Column[T] {
	return Column[T]{Name: name, Value: func(record T) Cell { return Plain(value(record)) }}
}
