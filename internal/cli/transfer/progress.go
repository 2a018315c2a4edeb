package transfer

import (
	"github.com/schollz/progressbar/v3"

	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// ShowPhase is a callback that displays the server's progress reports.
type ShowPhase func(phase string, done, total uint64)

// PhaseBar is a progress bar that restarts for each phase of an operation.
type PhaseBar struct {
	Sess  *session.Session
	phase string
	bar   *progressbar.ProgressBar
}

func (b *PhaseBar) Show(phase string, done, total uint64) {
	if !output.CanRedraw(b.Sess.Err) {
		return
	}
	size := int64(total)
	if total == 0 {
		size = -1
	}
	if b.bar == nil || b.phase != phase {
		b.Finish()
		b.phase = phase
		b.bar = progressbar.NewOptions64(size,
			progressbar.OptionSetWriter(output.Raw(b.Sess.Err)),
			progressbar.OptionSetDescription(output.EscapeLine(phase)),
			progressbar.OptionShowBytes(true),
			progressbar.OptionFullWidth(),
			progressbar.OptionClearOnFinish())
	}
	if size > 0 {
		b.bar.ChangeMax64(size)
	}
	_ = b.bar.Set64(int64(done))
}

func (b *PhaseBar) Finish() {
	if b.bar != nil {
		_ = b.bar.Finish()
	}
}
