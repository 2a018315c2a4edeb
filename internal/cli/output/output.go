package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"sigs.k8s.io/yaml"
)

// Format is an output format, the value of -o.
type Format string

const (
	Table Format = "table"
	JSON  Format = "json"
	YAML  Format = "yaml"
)

func (f *Format) String() string { return string(*f) }

func (f *Format) Type() string { return "FORMAT" }

func (f *Format) Set(s string) error {
	switch v := Format(s); v {
	case Table, JSON, YAML:
		*f = v
		return nil
	}
	return fmt.Errorf("invalid format %q (want table, json or yaml)", s)
}

// Column describes one field of a T. In a list of records the field is a table column. In the
// detail view of a single record it is one line.
type Column[T any] struct {
	Name  string
	Value func(T) Cell
}

// Cell is a table cell. Its color is used only on a terminal.
type Cell struct {
	Text  string
	Color color
}

// display returns the text that a table shows for the cell.
func (c Cell) display() string { return OrDash(EscapeLine(c.Text)) }

func Plain(s string) Cell { return Cell{Text: s} }

func Number[N int | uint32 | uint64](n N) Cell { return Cell{Text: fmt.Sprint(n)} }

// PrintList prints records as a table, a JSON array or a YAML list.
func PrintList[T proto.Message](w io.Writer, f Format, records []T, columns []Column[T]) error {
	if f == Table {
		return WriteTable(NewSheet(w), records, withProject(records, columns))
	}
	list := make([]json.RawMessage, len(records))
	for i, r := range records {
		data, err := ToJSON(r)
		if err != nil {
			return err
		}
		list[i] = data
	}
	return WriteData(w, f, list)
}

// PrintOne prints one record as a one-row table, JSON or YAML.
func PrintOne[T proto.Message](w io.Writer, f Format, record T, columns []Column[T]) error {
	if f != Table {
		return PrintData(w, f, record)
	}
	return WriteTable(NewSheet(w), []T{record}, columns)
}

// ShowOne prints one record in detail, with one line per column, or as JSON or YAML.
func ShowOne[T proto.Message](w io.Writer, f Format, record T, columns ...[]Column[T]) error {
	if f != Table {
		return PrintData(w, f, record)
	}
	return WriteFields(NewSheet(w), record, slices.Concat(columns...))
}

// PrintData prints one record as JSON or YAML.
func PrintData(w io.Writer, f Format, record proto.Message) error {
	data, err := ToJSON(record)
	if err != nil {
		return err
	}
	return WriteData(w, f, data)
}

// ToJSON encodes a record, including unset numbers and lists, so that scripts find every field.
func ToJSON(record proto.Message) (json.RawMessage, error) {
	data, err := protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(record)
	if err != nil {
		return nil, fmt.Errorf("encode %s: %w", record.ProtoReflect().Descriptor().Name(), err)
	}
	return data, nil
}

func WriteData(w io.Writer, f Format, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if f == YAML {
		// Escape the remaining control characters, because JSON leaves some unescaped and the YAML
		// parser rejects them.
		if data, err = yaml.JSONToYAML([]byte(EscapeLine(string(data)))); err != nil {
			return err
		}
		_, err = w.Write(data)
		return err
	}
	var indented bytes.Buffer
	if err := json.Indent(&indented, data, "", "  "); err != nil {
		return err
	}
	indented.WriteByte('\n')
	_, err = w.Write(indented.Bytes())
	return err
}

// OrDash replaces an empty string with "-", so that scripts can split rows on whitespace.
func OrDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// Required formats whether something is required.
func Required(yes bool) string {
	if yes {
		return "required"
	}
	return "optional"
}
