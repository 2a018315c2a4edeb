package backup

import (
	"fmt"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

type (
	view   = *argonv1.BackupView
	item   = *argonv1.BackupItem
	target = *argonv1.BackupTarget
	policy = *argonv1.BackupPolicy
	job    = *argonv1.BackupJob
	entry  = *argonv1.BackupJobEntry
)

var backupColumns = []output.Column[view]{
	output.Text("id", func(v view) string { return v.GetBackup().GetId() }),
	output.Text("subject", func(v view) string { return record.FormatSubject(v.GetBackup().GetSubject()) }),
	output.Text("time", func(v view) string { return output.Time(v.GetBackup().GetTime()) }),
	output.Text("data", func(v view) string { return output.Bytes(dataBytes(v.GetBackup())) }),
	{Name: "state", Value: backupState},
	output.Text("policy", func(v view) string { return v.GetBackup().GetPolicy() }),
	output.Text("target", view.GetTarget),
}

var itemColumns = []output.Column[item]{
	output.Text("item", item.GetName),
	output.Text("type", func(i item) string { return record.FormatEnum(i.GetType()) }),
	output.Text("size", func(i item) string { return output.Bytes(i.GetBlob().GetSizeBytes()) }),
	output.Text("data", func(i item) string { return output.Bytes(i.GetBlob().GetDataBytes()) }),
}

// showBackup prints a backup and its items.
func showBackup(sess *session.Session, f output.Format, v view) error {
	b := v.GetBackup()
	var d output.Fields[view]
	d.Add("consistency", join(": ", formatConsistency(b.GetConsistency()), b.GetConsistencyDetail()))
	d.Add("read", output.Bytes(b.GetReadBytes()))
	d.Add("uploaded", output.Bytes(b.GetUploadedBytes()))
	d.Add("locked until", output.Time(b.GetLockedUntil()))
	d.Add("cluster", fmt.Sprintf("%s (%s)", b.GetClusterName(), b.GetClusterId()))
	d.Add("comment", b.GetComment())
	if err := output.ShowOne(sess.Out, f, v, backupColumns, d); err != nil {
		return err
	}
	return appendTable(sess, f, b.GetItems(), itemColumns)
}

func dataBytes(b *argonv1.Backup) uint64 {
	total := b.GetDefinition().GetDataBytes()
	for _, i := range b.GetItems() {
		total += i.GetBlob().GetDataBytes()
	}
	return total
}

func backupState(v view) output.Cell {
	cell := output.Plain(formatConsistency(v.GetBackup().GetConsistency()))
	if v.GetDamaged() {
		cell = output.Cell{Text: "damaged", Color: output.Red}
	}
	if v.GetForeign() {
		cell.Text = join(",", cell.Text, "foreign")
	}
	return cell
}

func formatConsistency(c argonv1.SnapshotConsistency) string {
	switch c {
	case argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_UNSPECIFIED:
		return ""
	case argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_CRASH:
		return "crash-consistent"
	}
	return record.FormatEnum(c)
}

// appendTable prints rows below a record's fields. JSON and YAML output already contains the rows.
func appendTable[T any](sess *session.Session, f output.Format, rows []T, columns []output.Column[T]) error {
	if f != output.Table || len(rows) == 0 {
		return nil
	}
	fmt.Fprintln(sess.Out)
	return output.WriteTable(output.NewSheet(sess.Out), rows, columns)
}

// join concatenates the parts that are not empty.
func join(separator string, parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), separator)
}

// formatBytes formats an amount with a suffix, or returns "" for 0.
func formatBytes(n uint64, suffix string) string {
	if n == 0 {
		return ""
	}
	return output.Bytes(n) + suffix
}

// warn prints warnings, which can quote untrusted manifests, on one line each.
func warn(sess *session.Session, warnings []string) {
	for _, w := range warnings {
		sess.Warn([]string{output.EscapeLine(w)})
	}
}
