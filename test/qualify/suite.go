package main

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/test/tiers"
)

// test is the unit that is run and recorded: one slow test, or one package.
type test struct {
	// name has the form GROUP/NAME, without spaces.
	name string
	// command is a bash command that succeeds if the test passes.
	command string
}

// goTest returns a test that runs go test. It fails if no test runs, or on an unlisted skip.
func goTest(name, pkg, flags string) test {
	command := fmt.Sprintf("go test -json -vet=off -count 1 -timeout 90m ./%s %s", pkg, flags)
	if strings.Contains(flags, "-race") {
		command = "CGO_ENABLED=1 " + command
	}
	return test{name, command + " | go run ./test/report -strict"}
}

// suite returns every test that CI does not run. It searches the source and compiles nothing, so
// that the status is quick.
func suite() ([]test, error) {
	var tests []test
	for _, name := range tiers.Long {
		tests = append(tests, goTest("e2e/"+name, "test/e2e", "-run '^"+name+"$'"))
	}
	tests = append(tests,
		goTest("sim/replication", "internal/volume/mirror/sim", "-run TestSeeds -seeds 2000"),
		goTest("soak/volumes", "test/soak", "-race -run '^TestSoak$'"),
		goTest("sim/corruption", "internal/volume/mirror/sim", "-run TestCorruptionSeeds -seeds 20000"),
		goTest("sim/restore", "internal/volume/mirror/sim", "-run TestRestoreSeeds -seeds 5000"),
		goTest("soak/corruption", "test/soak", "-run '^TestSoakCorruption$'"),
		goTest("random/fast", "test/random", "-run '^TestRandom$' -ops 100000 -seed 0"),
		goTest("random/real", "test/soak", "-run '^TestSoakRandom$' -minutes 60"),
		goTest("random/growth", "test/soak",
			`-run '^TestSoakGrowth$' -timeout 150m -artifacts -outputdir "$PWD/`+logDir+`" -minutes 120`),
		goTest("install/guide", "test/install", ""),
		goTest("kernel/neighbours", "internal/network/nexthop", "-fill"),
		goTest("s3/seaweedfs", "internal/backup/target", `-seaweedfs "$PWD/build/seaweedfs/bin/weed"`),
	)
	tests = append(tests, platformTests()...)
	race, err := raceTests()
	if err != nil {
		return nil, err
	}
	fuzz, err := fuzzTests()
	return slices.Concat(tests, race, fuzz), err
}

// platformTests returns the tests with other versions of the programs that Argon runs.
func platformTests() []test {
	const debian13 = "test/debian13.sh "
	tests := []test{
		// A fresh clone builds its guest images on Debian 13 too.
		{
			"debian13/demo", debian13 +
				`sh -c 'git clone -q . /tmp/argon-demo.$$; make -C /tmp/argon-demo.$$ demo; s=$?; rm -rf /tmp/argon-demo.$$; exit $s'`,
		},
		{"debian13/unit", debian13 + "make needs-ci test test-slow CI=true"},
		{"debian13/e2e", debian13 + "sh -c 'scripts/need.sh npm=npm && make test-e2e CI=true'"},
	}
	for _, name := range tiers.Debian13 {
		command := goTest(name, "test/e2e", "-run '^"+name+"$'").command
		tests = append(tests, test{"debian13/" + name, debian13 + "make needs-ci && " + debian13 + command})
	}
	const newestRunc = `make newest-runc && export PATH="$PWD/build/runc:$PATH" && `
	return append(tests,
		test{"runc/unit", newestRunc + goTest("", "internal/app/...", "").command},
		test{"runc/e2e", newestRunc + goTest("", "test/e2e", "-run '^(TestApp|TestBus|TestLiveness|TestInitJob)$'").command},
	)
}

// raceTests returns a test for each package with unit tests.
func raceTests() (tests []test, err error) {
	// The end-to-end tests run the code in other processes. The simulation has its own entry, and so has Xen's
	// only test, which needs a dom0. The Terraform provider is another module, and its unit tests have no goroutines.
	files, err := git("grep", "-lE", `^func (Test\w*\(\w+ \*testing\.T\)|Example|Fuzz)`, "--", "*_test.go",
		":!test/e2e", ":!test/install", ":!terraform", ":!internal/volume/mirror/sim", ":(exclude,glob)internal/hypervisor/xen/*")
	for file := range strings.FieldsSeq(files) {
		pkg := path.Dir(file)
		if t := goTest("race/"+pkg, pkg, "-race -skip '^TestSoak'"); !slices.Contains(tests, t) {
			tests = append(tests, t)
		}
	}
	return tests, err
}

// fuzzTests returns a test for each fuzzer.
func fuzzTests() (tests []test, err error) {
	matches, err := git("grep", "--no-line-number", "-oE", `^func Fuzz\w*`, "--", "*_test.go")
	for match := range strings.Lines(matches) {
		file, name, _ := strings.Cut(strings.TrimSpace(match), ":func ")
		pkg := path.Dir(file)
		tests = append(tests, goTest("fuzz/"+pkg+"/"+name, pkg, "-run '^$' -fuzz '^"+name+"$' -fuzztime 30s"))
	}
	return tests, err
}
