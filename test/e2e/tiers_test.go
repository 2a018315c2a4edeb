package e2e_test

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/test/harness"
	"github.com/argon-cluster/argon/test/tiers"
)

var tier = flag.String("tier", "", "run one tier of tests: quick or ci (default: quick and ci, or the tests that -run selects)")

// clusters holds the idle clusters that tests share.
var clusters harness.Pool

func TestMain(m *testing.M) {
	flag.Parse()
	if err := selectTier(*tier); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	status := m.Run()
	if err := clusters.Close(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		status = 1
	}
	os.Exit(status)
}

// selectTier sets go test's -run or -skip flag, so that the tests of other
// tiers are left out instead of being reported as skipped.
func selectTier(name string) error {
	exactly := func(tests ...[]string) string { return "^(" + strings.Join(slices.Concat(tests...), "|") + ")$" }
	if selected := flag.Lookup("test.run").Value.String() + flag.Lookup("test.skip").Value.String(); selected != "" {
		if name != "" {
			return fmt.Errorf("-tier cannot be combined with -run or -skip")
		}
		return nil
	}
	switch name {
	case "quick":
		return flag.Set("test.run", exactly(tiers.Quick))
	case "ci":
		return flag.Set("test.skip", exactly(tiers.Quick, tiers.Long))
	case "":
		return flag.Set("test.skip", exactly(tiers.Long))
	}
	return fmt.Errorf("invalid tier %q (want quick or ci)", name)
}

// TestTiers checks that the tier lists name existing tests, once each. A
// renamed test would otherwise change its tier unnoticed.
func TestTiers(t *testing.T) {
	out, err := exec.Command(os.Args[0], "-test.list", "^Test").Output()
	must(t, err)
	unassigned := strings.Fields(string(out))
	for _, name := range slices.Concat(tiers.Quick, tiers.Long) {
		i := slices.Index(unassigned, name)
		if i < 0 {
			t.Errorf("%s does not exist or is listed twice", name)
			continue
		}
		unassigned = slices.Delete(unassigned, i, i+1)
	}
}
