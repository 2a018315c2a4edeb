package random

import (
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

// exemptions lists the mutating RPCs that the tester does not generate, by reason.
var exemptions = map[string]string{
	"changes the membership or the PKI, which are not simulated and on which the soak test's faults depend": `
		Init Join Admit RemoveServer SetServerRoles DiscoverServers RenewCertificate RotateCa CreateToken DeleteToken
		IssueClientCertificate RevokeClient SetConsoleCertificate`,
	"is unsafe unless an operator has powered the server off": "ConfirmServerOff",
	"stops every daemon, or needs a cluster that is stopping": "ShutDownCluster CancelClusterShutdown",
	"needs the catalog of an older version":                   "FinishUpgrade",
	"needs a block device or Ceph":                            "AddDisk RotateDiskKey",
	"contacts a service outside the cluster":                  "SetIdentityProvider TestNotifier CreateMachineFromUrl",
	"hashes a password, which is slow on purpose":             "Login SetPassword SetTotp",
	"would lock the tester's users out":                       "Logout RemoveCredential",
	"changes only the inside of a guest":                      "Console Display ExecInApp ExecInMachine",
}

func TestEveryMutatingRPCIsGenerated(t *testing.T) {
	generated := map[string]bool{}
	for _, operations := range parseGrammar().features {
		for _, op := range operations {
			generated[op.rpc] = op.weight > 0
		}
	}
	exempt := strings.Fields(strings.Join(slices.Collect(maps.Values(exemptions)), " "))
	for _, rpc := range exempt {
		if methods()[rpc] == nil || generated[rpc] {
			t.Errorf("the exemption of %s is obsolete", rpc)
		}
	}
	reads := []argonv1.Verb{argonv1.Verb_VERB_READ, argonv1.Verb_VERB_READ_LOGS, argonv1.Verb_VERB_READ_DATA}
	for rpc := range methods() {
		if !slices.Contains(reads, permissionOf(rpc).GetVerb()) && !generated[rpc] && !slices.Contains(exempt, rpc) {
			t.Errorf("%s is neither in operations.txt nor exempted", rpc)
		}
	}
}

func TestEveryKindIsGenerated(t *testing.T) {
	g, rng, generated := parseGrammar(), rand.New(rand.NewPCG(1, 1)), map[[2]string]bool{}
	for _, op := range slices.Concat(slices.Collect(maps.Values(g.features))...) {
		if strings.HasSuffix(op.rpc, "Resource") {
			request, err := parseRequest(op.rpc, g.expand(rng, op.template), nil)
			must(t, err)
			kind, _ := schema.Subject(request[0])
			generated[[2]string{op.rpc, kind}] = true
		}
	}
	for _, kind := range schema.Kinds() {
		for _, rpc := range []string{"CreateResource", "UpdateResource", "DeleteResource"} {
			// A store needs Ceph, and only an import creates an image.
			exempt := kind == "store" || kind == "image" && rpc == "CreateResource"
			if !exempt && !generated[[2]string{rpc, kind}] {
				t.Errorf("operations.txt lacks %s for the kind %s", rpc, kind)
			}
		}
	}
}

// Every request that the grammar produces matches the schema.
func TestGrammar(t *testing.T) {
	files := map[string][]byte{"<program>": nil, "<disk>": nil}
	for seed := range uint64(16) {
		for _, step := range Generate(seed, 500, "faults") {
			if methods()[step.RPC] == nil {
				t.Fatalf("unknown RPC %s", step.RPC)
			}
			_, err := parseRequest(step.RPC, step.Request, files)
			must(t, err)
		}
	}
}

func TestSeedDeterminesSequence(t *testing.T) {
	steps := Generate(1, 100)
	if !slices.Equal(steps, Generate(1, 100)) || slices.Equal(steps, Generate(2, 100)) {
		t.Error("the seed does not determine the sequence")
	}
}

func TestShrink(t *testing.T) {
	got := shrink([]byte("abcdefghijklmnopqrstuvwxyz"), regexp.MustCompile("a.*k.*x").Match)
	if string(got) != "akx" {
		t.Errorf("got %s, want akx", got)
	}
}
