package random

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// stepTimeout is how long a sequence waits for a call. The call then continues in the background.
const stepTimeout = 3 * time.Second

// Cluster describes the cluster under test.
type Cluster struct {
	// Servers holds the names of the servers, and Dial connects to the admin socket of one.
	Servers []string
	Dial    func(ctx context.Context, server string) (net.Conn, error)
	// Crash kills a server and restarts it after an outage. Only the "faults" feature needs it.
	Crash func(ctx context.Context, server string, outage time.Duration) error
	// Rot corrupts one of the files of a server that match a pattern. Only the "faults" feature needs it.
	Rot func(server, pattern string, rng *rand.Rand) error
	// BackupDir is an empty directory that all servers share.
	BackupDir string
	// Program is the executable of test/program.
	Program []byte
}

// Reporter receives the calls and the failures. A testing.TB is a Reporter.
type Reporter interface {
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
}

// Tester runs sequences against a cluster. Its methods must be called from one goroutine.
type Tester struct {
	cluster   Cluster
	report    Reporter
	client    *http.Client
	variables *strings.Replacer
	files     map[string][]byte
	tokens    map[string]string // by project; the administrator needs none

	steps int // the number of steps that have started
	calls sync.WaitGroup
	// lifetime is the context of the calls. Finish ends it with the abort function.
	lifetime context.Context
	abort    context.CancelFunc
}

// New creates the projects, the users and the objects that every sequence needs. The caller must call
// Finish.
func New(ctx context.Context, c Cluster, report Reporter) (*Tester, error) {
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	transport.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		return c.Dial(ctx, strings.TrimSuffix(address, ":80"))
	}
	disk := make([]byte, 1<<20)
	copy(disk, "uploaded")
	t := &Tester{
		cluster: c, report: report, client: &http.Client{Transport: client.WithCancellation(transport)},
		variables: strings.NewReplacer("$backups", c.BackupDir, "$key", repo.NewKey().Encode()),
		files:     map[string][]byte{"<program>": c.Program, "<disk>": disk}, tokens: map[string]string{},
	}
	t.lifetime, t.abort = context.WithCancel(ctx)
	setup := parseGrammar().setup
	for _, project := range []string{admin, red, blue} {
		if err := t.script(ctx, project, "$project", project, setup); err != nil {
			return nil, fmt.Errorf("set up project %s: %w", project, err)
		}
	}
	for _, user := range []string{red, blue} {
		res, err := call[*argonv1.CreateApiTokenResponse](ctx, t.admin(""), &argonv1.CreateApiTokenRequest{User: user})
		if err != nil {
			return nil, fmt.Errorf("create a token for %s: %w", user, err)
		}
		t.tokens[user] = res.GetToken()
	}
	return t, nil
}

func (t *Tester) admin(project string) session {
	return session{client: t.client, server: t.cluster.Servers[0], project: project}
}

// script runs operations in order as the administrator, with one variable set to a value.
func (t *Tester) script(ctx context.Context, project, variable, value string, script []operation) error {
	for _, op := range script {
		messages, err := parseRequest(op.rpc, strings.ReplaceAll(op.template, variable, value), t.files)
		if err != nil {
			return err
		}
		if _, err := t.admin(project).call(ctx, op.rpc, messages...); err != nil {
			return fmt.Errorf("%s: %w", op.rpc, err)
		}
	}
	return nil
}

// Run starts the steps in order, until ctx is done. Slow calls may continue after it has returned.
func (t *Tester) Run(ctx context.Context, steps []Step) {
	for _, step := range steps {
		t.steps++
		number := t.steps
		wait, done := context.WithTimeout(ctx, stepTimeout)
		t.calls.Go(func() {
			defer done()
			if err := t.run(t.lifetime, number, step); err != nil {
				t.report.Errorf("%s: %.1000v", step.RPC, err)
			}
		})
		if !step.Overlap {
			<-wait.Done()
		}
		if backoff.Sleep(ctx, step.Pause) != nil {
			return
		}
	}
}

// run executes a step, and returns an error if the outcome shows a fault.
func (t *Tester) run(ctx context.Context, number int, step Step) error {
	rng := rand.New(rand.NewPCG(step.Seed, 1))
	s := session{client: t.client, server: pick(rng, t.cluster.Servers...), project: step.Project}
	if step.RPC == rot {
		t.report.Logf("step %d: corruption of %s on %s", number, step.Request, s.server)
		return t.cluster.Rot(s.server, step.Request, rng)
	}
	if step.RPC == crash {
		outage, err := time.ParseDuration(step.Request)
		if err != nil {
			return err
		}
		t.report.Logf("step %d: crash of %s for %v", number, s.server, outage)
		return t.cluster.Crash(ctx, s.server, outage)
	}
	text := s.resolve(ctx, rng, step.Request)
	messages, err := parseRequest(step.RPC, t.variables.Replace(text), t.files)
	if err != nil {
		return err
	}
	if schema.Permission(permissionOf(step.RPC), messages[0]).GetScope() == argonv1.AccessScope_ACCESS_SCOPE_PROJECT {
		s.token = t.tokens[step.Project]
	}
	if req, ok := messages[0].(*argonv1.ApplyRequest); ok {
		plan, _ := call[*argonv1.PlanApplyResponse](ctx, s, &argonv1.PlanApplyRequest{Files: req.GetFiles()})
		req.Steps = plan.GetSteps() // Without a plan, the request is still worth sending.
	}
	step.Corruption.apply(rng, messages[0])
	connected, disconnect := context.WithCancel(ctx)
	defer disconnect()
	if step.Disconnect > 0 {
		defer time.AfterFunc(step.Disconnect, disconnect).Stop()
	}
	began := time.Now()
	_, err = s.call(connected, step.RPC, messages...)
	t.report.Logf("step %d: %s@%s %s {%s} %s=> %.300v (%v)",
		number, step.Project, s.server, step.RPC, text, step.Corruption, err, time.Since(began))
	return checkOutcome(ctx, step, err)
}

var objectPattern = regexp.MustCompile(`@([A-Z]\w+|:[a-z-]+)`)

func listRequest(kinds string) proto.Message {
	if kind, ok := strings.CutPrefix(kinds, ":"); ok {
		return &argonv1.ListResourcesRequest{Kind: kind}
	}
	return newMessage(methods()["List"+kinds].Input()).Interface()
}

// resolve replaces each "@Kinds" with the name of an existing object, or with a name that an object
// may be about to get. It uses rendezvous hashing, so that the choice rarely changes while a sequence
// is being shrunk.
func (s session) resolve(ctx context.Context, rng *rand.Rand, text string) string {
	return objectPattern.ReplaceAllStringFunc(text, func(kinds string) string {
		salt := rng.Uint64()
		names := []string{"a", "b", "c", "d"}
		res, err := call[proto.Message](ctx, s, listRequest(kinds[1:]))
		if err == nil && salt%16 > 0 && len(namesIn(res)) > 0 {
			names = namesIn(res)
		}
		return slices.MinFunc(names, func(a, b string) int {
			x, y := sha256.Sum256(fmt.Append(nil, salt, a)), sha256.Sum256(fmt.Append(nil, salt, b))
			return bytes.Compare(x[:], y[:])
		})
	})
}
