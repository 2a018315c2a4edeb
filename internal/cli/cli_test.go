package cli

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){
		"argon": func() { os.Exit(Main(os.Args[1:], "v0.0.0-test", os.Stdin, os.Stdout, os.Stderr)) },
	})
}

func TestScripts(t *testing.T) {
	docs, err := filepath.Abs("../../docs")
	if err != nil {
		t.Fatal(err)
	}
	testscript.Run(t, testscript.Params{
		Dir: "testdata/script",
		Setup: func(e *testscript.Env) error {
			e.Setenv("DOCS", docs)
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"exits":     exits,
			"validjson": validJSON,
			"oneline":   oneLine,
			"devup":     devUp,
			"apidoc":    apiExamples,
			"random":    randomFile,
			"spoil":     spoil,
			"cut":       cut,
			"smaller":   smaller,
			"writes":    writes,
		},
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
	})
}

// exits runs argon and checks its exit code: exits CODE ARGS...
func exits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 1 {
		ts.Fatalf("usage: exits CODE ARGS...")
	}
	code := "0"
	if err := ts.Exec("argon", args[1:]...); err != nil {
		code = strings.TrimPrefix(err.Error(), "exit status ")
	}
	if code != args[0] {
		ts.Fatalf("argon %s: exit code %s, want %s", strings.Join(args[1:], " "), code, args[0])
	}
}

// validJSON checks that the last command's output is one JSON value.
func validJSON(ts *testscript.TestScript, neg bool, _ []string) {
	if json.Valid([]byte(ts.ReadFile("stdout"))) == neg {
		ts.Fatalf("valid JSON: %v", !neg)
	}
}

// oneLine checks that the last error was exactly one line starting with "argon: ", and that nothing
// else was printed.
func oneLine(ts *testscript.TestScript, neg bool, _ []string) {
	text := ts.ReadFile("stderr")
	is := strings.HasPrefix(text, "argon: ") && strings.Count(text, "\n") == 1 && strings.HasSuffix(text, "\n")
	if is == neg || ts.ReadFile("stdout") != "" {
		ts.Fatalf("not a one-line error:\n%s%s", ts.ReadFile("stdout"), text)
	}
}

// walk visits every command.
func walk(cmd *cobra.Command, visit func(*cobra.Command)) {
	visit(cmd)
	for _, c := range cmd.Commands() {
		walk(c, visit)
	}
}

func TestEveryCommandIsDocumented(t *testing.T) {
	count := 0
	walk(testRoot(), func(cmd *cobra.Command) {
		count++
		if cmd.Short == "" || strings.HasSuffix(cmd.Short, ".") {
			t.Errorf("%s: short description %q", cmd.CommandPath(), cmd.Short)
		}
		if !strings.Contains(cmd.Example, "argon") {
			t.Errorf("%s: no example", cmd.CommandPath())
		}
		if cmd.RunE == nil && cmd.Run == nil {
			t.Errorf("%s: no Run function", cmd.CommandPath())
		}
	})
	if count < 40 {
		t.Errorf("only %d commands found", count)
	}
}

// Every command that prints records must accept -o. The commands listed as exceptions print only a
// human-readable line, or data that is not a record.
func TestRecordsHaveFormats(t *testing.T) {
	without := strings.Fields(`server server-install server-uninstall client-create client-renew
		machine-console machine-exec machine-inventory machine-vnc machine-screenshot machine-export machine-rm
		cluster-backup cluster-restore cluster-recover cluster-rejoin cluster-rotate-ca
		volume-connect volume-export volume-rm image-rm network-rm floating-ip-rm firewall-rm checkpoint-rm snapshot-rm snapshot-rollback server-rm token-rm client-rm
		app-rm app-exec app-attach cp file-tool bus-rm bus-run share-rm share-serve share-hold share-archive store-rm secret-rm secret-rotate-key apply diff delete edit explain wait upgrade-finish compose-helper definition-helper broker tunnel proxy tpm shim xen-shim xen-cleanup setup demo dev-up dev-down dev-start dev-kill dev-pause dev-resume dev-cut dev-heal
		login logout registry-logout api-token-rm session-rm oidc-rm project-rm project-use user-rm user-password user-totp group-rm role-grant role-revoke notifier-rm notifier-test device-pool-rm external-share-rm route-rm domain-rm
		backup-export backup-extract backup-rm backup-job-cancel backup-policy-rm backup-target-rm backup-target-keygen
		help completion-bash completion-fish completion-powershell completion-zsh`)
	walk(testRoot(), func(cmd *cobra.Command) {
		name := strings.ReplaceAll(strings.TrimPrefix(cmd.CommandPath(), "argon "), " ", "-")
		prints := cmd.Annotations[command.GroupAnnotation] == "" && !slices.Contains(without, name)
		if has := cmd.Flags().Lookup("output") != nil; has != prints {
			t.Errorf("%s: has -o = %v", cmd.CommandPath(), has)
		}
	})
}

func testRoot() *cobra.Command {
	sess := &session.Session{Out: &bytes.Buffer{}, Err: &bytes.Buffer{}, Now: time.Now}
	return NewRoot(sess)
}

// A command's own flag must not have the same name as a global flag. Otherwise the command's flag
// would receive the value that was meant for the global flag, regardless of its position on the
// command line.
func TestNoFlagHidesAnother(t *testing.T) {
	root := testRoot()
	walk(root, func(cmd *cobra.Command) {
		cmd.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
			if cmd != root && root.PersistentFlags().Lookup(f.Name) != nil {
				t.Errorf("%s: flag --%s shadows a global flag", cmd.CommandPath(), f.Name)
			}
		})
	})
}

func TestHelpFitsTheScreen(t *testing.T) {
	walk(testRoot(), func(cmd *cobra.Command) {
		text := cmd.UsageString()
		if !strings.Contains(cmd.CommandPath(), "completion") {
			text += cmd.Long
		}
		for line := range strings.Lines(text) {
			fits := output.HelpWidth
			if strings.Contains(cmd.Example, strings.TrimSuffix(line, "\n")) {
				fits = 90 // examples cannot always be wrapped
			}
			if n := utf8.RuneCountInString(strings.TrimSuffix(line, "\n")); n > fits {
				t.Errorf("%s: a line of %d characters: %s", cmd.CommandPath(), n, line)
			}
		}
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if word, _ := command.FlagUsage(f); word != "" && word == strings.ToLower(word) {
				t.Errorf("%s: help for --%s shows the type name %s instead of a placeholder", cmd.CommandPath(), f.Name, word)
			}
		})
	})
}

// A size without a unit gets the flag's default unit (MiB for memory, GiB for disks), and sizes are
// rounded up to whole MiB. Both adjustments are reported to the user.
func TestWholeSizes(t *testing.T) {
	for _, tt := range []struct {
		size cliflag.WholeSize
		text string
		want uint64
		note string
	}{
		{cliflag.MemorySize(0), "512", 512 << 20, "512 is interpreted as 512MiB"},
		{cliflag.MemorySize(0), "1GiB", 1 << 30, ""},
		{cliflag.MemorySize(0), "0", 0, ""},
		{cliflag.DiskSize(), "20", 20 << 30, "20 is interpreted as 20GiB"},
		{cliflag.DiskSize(), "1.5", 3 << 29, "1.5 is interpreted as 1.5GiB"},
		{cliflag.DiskSize(), "10GB", 9537 << 20, "10GB is rounded up to 9537 MiB"},
		{cliflag.DiskSize(), "100B", 1 << 20, "100B is rounded up to 1 MiB"},
	} {
		if err := tt.size.Set(tt.text); err != nil || tt.size.Bytes != tt.want || tt.size.Note != tt.note {
			t.Errorf("%s: %d, %q, %v; want %d, %q", tt.text, tt.size.Bytes, tt.size.Note, err, tt.want, tt.note)
		}
	}
	if s := cliflag.DiskSize(); s.Set("9999999999999") == nil {
		t.Errorf("ten trillion GiB was accepted as %d bytes", s.Bytes)
	}
	dir := serveFake(t, &fakeAPI{})
	if r := runArgon(dir, "", "volume", "resize", "db", "20", "-o", "json"); r.code != 0 || !strings.Contains(r.err, "SIZE: 20 is interpreted as 20GiB") || !json.Valid([]byte(r.out)) {
		t.Errorf("volume resize: %+v", r)
	}
}
