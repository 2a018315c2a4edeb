package output

// Text returns a column of uncolored text.
func Text[T any](name string, value func(T) string) Column[T] {
	return Column[T]{Name: name, Value: func(record T) Cell { return Plain(value(record)) }}
}

// Field returns a column that has the same text for every record.
func Field[T any](name, text string) Column[T] {
	return Text(name, func(T) string { return text })
}

// Fields collects the extra fields that are shown for a single record.
type Fields[T any] []Column[T]

// Add appends a field unless its text is empty.
func (f *Fields[T]) Add(name, text string) {
	if text != "" {
		*f = append(*f, Field[T](name, text))
	}
}
