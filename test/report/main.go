// Command report summarises the output of `go test -json`, which it reads from
// standard input.
//
// It prints one line per package and per slow test as they finish, the output
// of every failed test, and the skipped tests with their reasons. It exits with
// status 1 if a test or a build failed, or if no test ran. With -strict, a
// skipped test that is not listed in allowed-skips.txt is a failure too, so that
// a missing program or kernel feature cannot silently shrink the suite in CI.
package main

import (
	_ "embed"
	"flag"
	"fmt"
	"io"
	"os"
)

//go:embed allowed-skips.txt
var allowedSkips string

func main() {
	strict := flag.Bool("strict", false, "fail if a test is skipped that allowed-skips.txt does not list")
	flag.Parse()
	if err := run(os.Stdin, os.Stdout, allowedSkips, *strict); err != nil {
		fmt.Fprintln(os.Stderr, "report:", err)
		os.Exit(1)
	}
}

func run(in io.Reader, out io.Writer, skipList string, strict bool) error {
	allowed, err := parseSkipList(skipList)
	if err != nil {
		return err
	}
	r := newReport(out)
	if err := r.read(in); err != nil {
		return err
	}
	return r.finish(func(id testID) bool { return !strict || allowed[id] })
}
