// Package output prints records as tables, JSON or YAML, formats sizes and times, and handles
// terminals: colors, spinners and the escaping of untrusted text. It makes no API calls and
// defines no flags.
package output
