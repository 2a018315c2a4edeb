// Package bus implements "argon bus", which manages and runs message buses. It parses arguments
// and prints results; cluster rules belong behind the API.
package bus
