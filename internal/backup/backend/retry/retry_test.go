package retry

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/memory"
)

// faulty calls fault before each request.
type faulty struct {
	memory.Backend
	fault func() error
	// listings has the one-letter names for each call of List. "!" fails, and "_" hangs.
	listings []string
}

func (f *faulty) Put(ctx context.Context, name string, data []byte) error {
	return errors.Join(f.fault(), f.Backend.Put(ctx, name, data))
}

func (f *faulty) Get(_ context.Context, _ string, _ int, buf []byte) ([]byte, error) {
	err := f.fault()
	return append(buf[:0], "late"...), err
}

func (f *faulty) Delete(context.Context, string) error { return f.fault() }

func (f *faulty) List(ctx context.Context, _ string, found func(backend.Object) error) error {
	names := f.listings[0]
	f.listings = f.listings[1:]
	for _, name := range names {
		if name == '_' {
			<-ctx.Done()
		}
		if name == '!' || ctx.Err() != nil || found(backend.Object{Name: string(name)}) != nil {
			return io.ErrUnexpectedEOF
		}
	}
	return nil
}

func wrap(t *testing.T, f *faulty) backend.Backend {
	b, _ := Open(t.Context(), func(context.Context) (backend.Backend, error) { return f, nil })
	return b
}

func TestRetriedErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for cause, want := range map[error]struct{ put, delete bool }{
			io.ErrUnexpectedEOF:                   {put: true},
			ErrThrottled:                          {true, true},
			&net.OpError{Op: "dial", Err: io.EOF}: {true, true},
			fs.ErrPermission:                      {},
			backend.ErrFull:                       {},
			Permanent(io.EOF):                     {},
		} {
			calls := 0
			b := wrap(t, &faulty{fault: func() error { calls++; return cause }})
			if err := b.Put(t.Context(), "a", nil); !errors.Is(err, cause) || (calls > 1) != want.put {
				t.Errorf("Put returned %v after %d attempts", err, calls)
			}
			calls = 0
			if err := b.Delete(t.Context(), "a"); !errors.Is(err, cause) || (calls > 1) != want.delete {
				t.Errorf("Delete returned %v after %d attempts", err, calls)
			}
		}
	})
}

func TestAbandonedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan error)
		f := &faulty{fault: func() error { return <-resume }}
		b, buf := wrap(t, f), []byte("cipher")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := b.Put(ctx, "a", buf); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Put: %v", err)
		}
		if _, err := b.Get(t.Context(), "a", 10, buf); !errors.Is(err, errTimeout) {
			t.Errorf("Get: %v", err)
		}
		copy(buf, "secret")
		close(resume)
		synctest.Wait()
		if stored, _ := f.Backend.Get(t.Context(), "a", 10, nil); string(stored) != "cipher" || string(buf) != "secret" {
			t.Errorf("abandoned requests stored %q and left %q in the caller's buffer", stored, buf)
		}
	})
}

func TestResumedList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			listings []string
			want     string
			ok       bool
		}{
			{[]string{"ab!", "a!", "abcd"}, "abcd", true},
			{[]string{"ab_", "bc"}, "abc", true},
			{[]string{"!", "cab"}, "cab", true},
			{[]string{"ca!"}, "ca", false},
			{[]string{"c!", "cab"}, "c", false},
		} {
			got := ""
			err := wrap(t, &faulty{listings: c.listings}).List(t.Context(), "", func(o backend.Object) error { got += o.Name; return nil })
			if got != c.want || (err == nil) != c.ok {
				t.Errorf("%q: listed %q, %v", c.listings, got, err)
			}
		}
	})
}
