// Package retention decides which backups are the latest and which have expired. Its functions are
// pure, and never compare a backup's time with the current time. A wrong clock, or a long period
// without backups, therefore cannot expire everything.
package retention

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Series identifies the backups that one cluster has made under one name. Their sequence numbers order
// them.
type Series struct{ ClusterID, ProjectID, Subject string }

// SeriesOf returns the series to which a backup belongs.
func SeriesOf(b *argonv1.Backup) Series {
	return Series{b.GetClusterId(), b.GetProjectId(), record.FormatSubject(b.GetSubject())}
}

// owner identifies the backups that one policy has made of one object (invariant B3).
type owner struct {
	Series
	policyID string
}

// ownerOf identifies the subject by its name only if the backup does not record the subject's ID.
func ownerOf(b *argonv1.Backup) owner {
	o := owner{SeriesOf(b), b.GetPolicyId()}
	o.Subject = cmp.Or(b.GetSubjectId(), o.Subject)
	return o
}

// Predecessor returns the backup on which the new backup b can be based, or nil. It also returns b's
// sequence number, which follows those of all backups with the same name or the same subject.
func Predecessor(all []*argonv1.Backup, b *argonv1.Backup) (parent *argonv1.Backup, sequence uint64) {
	for _, other := range all {
		sameName, sameSubject := SeriesOf(other) == SeriesOf(b), ownerOf(other).Series == ownerOf(b).Series
		if sameName || sameSubject {
			sequence = max(sequence, other.GetSequence())
		}
		if (sameSubject || sameName && other.GetSubjectId() == "") && newestFirst(other, parent) < 0 {
			parent = other
		}
	}
	return parent, sequence + 1
}

func newestFirst(a, b *argonv1.Backup) int {
	return cmp.Or(cmp.Compare(b.GetSequence(), a.GetSequence()), cmp.Compare(b.GetId(), a.GetId()))
}

// Latest returns the most recent backup that matches, or nil. Only backups of different series are
// compared by their times.
func Latest(backups []*argonv1.Backup, match func(*argonv1.Backup) bool) (latest *argonv1.Backup) {
	heads := map[Series]*argonv1.Backup{}
	for _, b := range backups {
		if match(b) && (heads[SeriesOf(b)] == nil || newestFirst(b, heads[SeriesOf(b)]) < 0) {
			heads[SeriesOf(b)] = b
		}
	}
	for _, b := range heads {
		if latest == nil || b.GetTime().AsTime().After(latest.GetTime().AsTime()) {
			latest = b
		}
	}
	return latest
}

// Expired returns the backups that no rule keeps, in their original order. The rules apply to each
// object and policy separately, and always keep the latest backup of the object and of each volume that it has
// had. Damaged backups, given by ID, never displace intact ones. Without rules, nothing expires.
func Expired(backups []*argonv1.Backup, keep *argonv1.BackupRetention, zone *time.Location, damaged []string) []*argonv1.Backup {
	if proto.Size(keep) == 0 {
		return nil
	}
	series := map[owner][]*argonv1.Backup{}
	for _, b := range backups {
		series[ownerOf(b)] = append(series[ownerOf(b)], b)
	}
	kept := map[*argonv1.Backup]bool{}
	for _, all := range series {
		slices.SortFunc(all, newestFirst)
		intact := slices.DeleteFunc(slices.Clone(all), func(b *argonv1.Backup) bool { return slices.Contains(damaged, b.GetId()) })
		keepLastOfVolumes(all, kept)
		keepLastOfVolumes(intact, kept)
		for _, r := range rules(keep, zone) {
			r.apply(all, kept)
			r.apply(intact, kept)
		}
	}
	return slices.DeleteFunc(slices.Clone(backups), func(b *argonv1.Backup) bool { return kept[b] })
}

// keepLastOfVolumes keeps the latest backup of each volume, which the workload may no longer have.
func keepLastOfVolumes(newestFirst []*argonv1.Backup, kept map[*argonv1.Backup]bool) {
	seen := map[string]bool{}
	for _, b := range newestFirst {
		for _, item := range b.GetItems() {
			volumeID, _, _ := strings.Cut(item.GetSource(), "/")
			if item.GetType() == record.ItemVolume && !seen[volumeID] {
				seen[volumeID], kept[b] = true, true
			}
		}
	}
}

// rule keeps the latest backup of each of count periods.
type rule struct {
	count  uint32
	period func(*argonv1.Backup) string
}

func rules(keep *argonv1.BackupRetention, zone *time.Location) []rule {
	format := func(layout string) func(*argonv1.Backup) string {
		return func(b *argonv1.Backup) string { return b.GetTime().AsTime().In(zone).Format(layout) }
	}
	return []rule{
		{max(1, keep.GetLast()), (*argonv1.Backup).GetId},
		{keep.GetHourly(), format("2006-01-02 15 -0700")},
		{keep.GetDaily(), format(time.DateOnly)},
		{keep.GetWeekly(), func(b *argonv1.Backup) string { return fmt.Sprint(b.GetTime().AsTime().In(zone).ISOWeek()) }},
		{keep.GetMonthly(), format("2006-01")},
		{keep.GetYearly(), format("2006")},
	}
}

func (r rule) apply(newestFirst []*argonv1.Backup, kept map[*argonv1.Backup]bool) {
	seen := map[string]bool{}
	for _, b := range newestFirst {
		if period := r.period(b); !seen[period] && uint32(len(seen)) < r.count {
			seen[period], kept[b] = true, true
		}
	}
}

// CheckLatest returns an error if one of the backups with the given IDs, whose manifests cannot be read, may be newer than
// latest. latest may be nil.
func CheckLatest(latest *argonv1.Backup, unreadable []string) error {
	if latest == nil || len(unreadable) == 0 || slices.Max(unreadable) <= latest.GetId() { // IDs sort by time.
		return nil
	}
	return fmt.Errorf("a backup with a damaged manifest may be the latest of %s: specify an ID, such as %s",
		record.FormatSubject(latest.GetSubject()), latest.GetId())
}
