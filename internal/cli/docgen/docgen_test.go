package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func TestManPages(t *testing.T) {
	pages := manPages(cli.NewRoot(&session.Session{}))
	for _, want := range []string{`.TH ARGON\-MACHINE\-CREATE 1`, ".SS Networking\n", `\fB\-\-cpus N\fR`, `.BR argon\-machine (1),`} {
		if !strings.Contains(pages["argon-machine-create.1"], want) {
			t.Errorf("argon-machine-create.1 lacks %q", want)
		}
	}
	if _, ok := pages["argon-shim.1"]; ok {
		t.Error("a hidden command has a man page")
	}
	request := regexp.MustCompile(`^\.(TH|SH|SS|PP|TP|BR|nf|fi)\b`)
	for name, page := range pages {
		for line := range strings.Lines(page) {
			if line[0] == '\'' || line[0] == '.' && !request.MatchString(line) {
				t.Errorf("%s: unintended roff request: %s", name, line)
			}
		}
	}
}

func TestEscaping(t *testing.T) {
	if got, want := roff("./a-b \\\n.c 'é'"), `\&./a\-b \e`+"\n"+`\&.c \(aq\[u00E9]\(aq`; got != want {
		t.Errorf("roff: got %q, want %q", got, want)
	}
	got := table([]string{"A"}, [][]string{{markdown("*a|b\n`<c>` <d>")}})
	if want := "| A |\n| --- |\n| \\*a\\|b `<c>` \\<d> |\n\n"; got != want {
		t.Errorf("table: got %q, want %q", got, want)
	}
}
