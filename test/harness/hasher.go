package harness

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// hashScript is the shell script that a Hasher runs in the test guest. The script writes blocks, in
// rounds, to the unpartitioned space at the end of the guest's disk. It reads each block back from
// the disk before the next round overwrites the block. It publishes the results, including how long
// each block took by the guest's clock.
const hashScript = `mkdir -p /run/sums /www
cat >/run/hash <<'END'
n=0 bad=0 last=
while :; do
 i=$((n % 16)); n=$((n + 1))
 echo 1 >/proc/sys/vm/drop_caches
 if [ -s /run/sums/$i ]; then
  dd if=/dev/vda bs=16k skip=$((2048 + i)) count=1 2>/dev/null | sha1sum >/run/got
  cmp -s /run/got /run/sums/$i || bad=$((bad + 1))
 fi
 dd if=/dev/urandom of=/run/new bs=16k count=1 2>/dev/null
 dd if=/run/new of=/dev/vda bs=16k seek=$((2048 + i)) conv=fsync,notrunc 2>/dev/null || bad=$((bad + 1))
 sha1sum </run/new >/run/sums/$i
 read -r up _ </proc/uptime
 up=$((${up%.*} * 100 + 1${up#*.} - 100))
 echo "$up $((up - ${last:-$up}))" >>/www/blocks.txt
 last=$up
 echo "$n $bad $up" >/run/x && mv /run/x /www/hashed.txt
done
END
sh /run/hash </dev/null >/dev/null 2>&1 &
`

// HasherDisk is the disk size that a Hasher's guest requires.
const HasherDisk = "64MiB"

// Hasher makes a test guest write and verify blocks on its disk.
type Hasher struct {
	c    *Cluster
	http *http.Client
	url  string
}

// Hash types a script at the guest's console that writes and verifies disk blocks. The returned
// Hasher polls the script's progress through server s.
func (c *Cluster) Hash(s *devcluster.Server, machine string, port int) *Hasher {
	c.T.Helper()
	h := &Hasher{c: c, url: guestURL(s, port), http: c.guestClient()}
	c.typeIn(s, machine, hashScript, func() bool {
		now, ok := h.now()
		return ok && now.Blocks > 0
	})
	return h
}

// typeIn types text at a machine's console and waits until done returns true.
func (c *Cluster) typeIn(s *devcluster.Server, machine, text string, done func() bool) {
	c.T.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	cmd := s.Command(ctx, "machine", "console", machine)
	in, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err == nil {
		_, err = io.WriteString(in, text)
	}
	if err != nil {
		c.T.Fatal(err)
	}
	c.Eventually("machine "+machine+" runs the typed commands", done)
	cancel()
	_ = cmd.Wait() // The command was killed by canceling ctx.
}

// HashProgress is the guest's report of its progress.
type HashProgress struct {
	// Blocks is the number of blocks written. Wrong is the number that failed verification or could
	// not be written.
	Blocks, Wrong int
	// Up is the uptime by the guest's clock.
	Up time.Duration
}

// Now returns the guest's current progress.
func (h *Hasher) Now() HashProgress {
	h.c.T.Helper()
	var now HashProgress
	h.c.Eventually("the guest reports its progress", func() (ok bool) {
		now, ok = h.now()
		return ok
	})
	return now
}

func (h *Hasher) now() (HashProgress, bool) {
	text, err := h.get("hashed.txt")
	if err != nil {
		return HashProgress{}, false
	}
	var now HashProgress
	var up int
	if _, err := fmt.Sscan(text, &now.Blocks, &now.Wrong, &up); err != nil {
		return HashProgress{}, false
	}
	now.Up = hundredths(up)
	return now, true
}

// Block records when a disk block was written (At) and the time elapsed since the previous block
// was written (Took), both according to the guest's clock.
type Block struct{ At, Took time.Duration }

// Blocks returns all blocks written so far.
func (h *Hasher) Blocks() []Block {
	h.c.T.Helper()
	var text string
	h.c.Eventually("the guest reports its blocks", func() (ok bool) {
		var err error
		text, err = h.get("blocks.txt")
		return err == nil
	})
	var all []Block
	for line := range strings.Lines(text) {
		at, took, _ := strings.Cut(strings.TrimSpace(line), " ")
		a, err1 := strconv.Atoi(at)
		b, err2 := strconv.Atoi(took)
		if err1 != nil || err2 != nil {
			continue // The last line may be incomplete.
		}
		all = append(all, Block{hundredths(a), hundredths(b)})
	}
	return all
}

// Longest returns the longest time that any block took to write. It considers only the blocks that
// completed later than the "after" argument and no later than the "until" argument, by the guest's
// clock.
func Longest(blocks []Block, after, until time.Duration) time.Duration {
	var longest time.Duration
	for _, b := range blocks {
		if b.At > after && b.At <= until {
			longest = max(longest, b.Took)
		}
	}
	return longest
}

func hundredths(n int) time.Duration { return time.Duration(n) * 10 * time.Millisecond }

func (h *Hasher) get(name string) (string, error) {
	req, err := http.NewRequestWithContext(h.c.T.Context(), http.MethodGet, h.url+name, http.NoBody)
	if err != nil {
		return "", err
	}
	res, err := h.http.Do(req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", name, res.Status)
	}
	body, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	return string(body), err
}
