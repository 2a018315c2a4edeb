package target_test

import (
	"flag"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/argon-cluster/argon/internal/backup/backend/backendtest"
	"github.com/argon-cluster/argon/internal/backup/repo"
)

var seaweedFS = flag.String("seaweedfs", "", "test S3 against this weed binary instead of an in-memory server")

func TestS3(t *testing.T) {
	t.Parallel()
	server := backendtest.FakeS3(t)
	if *seaweedFS != "" {
		server = backendtest.SeaweedFS(t, *seaweedFS)
		t.Run("Object Lock", func(t *testing.T) { testObjectLock(t, server) })
		t.Run("default retention", func(t *testing.T) {
			bucket, at := server.Bucket(t, true)
			must(t, server.Admin.SetObjectLockConfig(t.Context(), bucket, new(minio.Compliance), new(uint(1)), new(minio.Days)))
			backendtest.Run(t, open(t, at))
		})
		t.Run("append-only", func(t *testing.T) {
			_, at := server.Bucket(t, false)
			at.Credentials = backendtest.AppendOnlyCredentials
			testAppendOnly(t, at)
			at.Credentials = "admin:hunter2"
			expectOpenError(t, at, "permission denied")
		})
	}
	empty := func(t *testing.T) backendtest.Target {
		_, at := server.Bucket(t, false)
		return at
	}
	testTarget(t, empty)
	t.Run("network faults", func(t *testing.T) { testNetworkFaults(t, empty(t)) })
	t.Run("as of", func(t *testing.T) {
		bucket, at := server.Bucket(t, false)
		must(t, server.Admin.EnableVersioning(t.Context(), bucket))
		r, key := create(t, open(t, at))
		pruned, prunedData := backUpRandom(t, r, 0)
		id, data := backUpRandom(t, r, 0)
		nextSecond()
		expectPrune(t, r, pruned)
		r = attackAndRecover(t, server, bucket, at, key)
		if backups, _, err := r.List(t.Context()); err != nil || len(backups) != 2 {
			t.Errorf("listed %d backups, want 2: %v", len(backups), err)
		}
		expectRestore(t, r, id, data)
		expectRestore(t, r, pruned, prunedData)
		expectError(t, r.Remove(t.Context(), id), fs.ErrPermission)
	})
	t.Run("unsuitable bucket", func(t *testing.T) {
		at := empty(t)
		at.Spec.AsOf = "2026-01-01T00:00:00Z"
		expectOpenError(t, at, "versioning")
		at.Spec.ObjectLock = durationpb.New(time.Hour)
		expectOpenError(t, at, "Object Lock")
		at.Spec.Url = "s3://missing"
		expectOpenError(t, at, "bucket does not exist")
	})
}

func TestS3UnknownCA(t *testing.T) {
	_, at := backendtest.FakeS3(t).Bucket(t, false)
	at.Spec.CaPem = ""
	expectOpenError(t, at, "unknown authority")
}

// nextSecond waits until new objects get a later time than all existing ones.
func nextSecond() { time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second))) }

// attackAndRecover overwrites all objects, deletes half of them, and opens the repository as it was before.
func attackAndRecover(t *testing.T, server backendtest.S3, bucket string, at backendtest.Target, key repo.Key) *repo.Repository {
	ctx, before := t.Context(), time.Now()
	nextSecond()
	for i, o := range slices.Collect(server.Admin.ListObjectsIter(ctx, bucket, minio.ListObjectsOptions{Recursive: true})) {
		_, err := server.Admin.PutObject(ctx, bucket, o.Key, strings.NewReader("ransom"), 6, minio.PutObjectOptions{SendContentMd5: true})
		if must(t, err); i%2 == 1 {
			must(t, server.Admin.RemoveObject(ctx, bucket, o.Key, minio.RemoveObjectOptions{}))
		}
	}
	if _, err := repo.Open(ctx, open(t, at), key); err == nil {
		t.Fatal("the attack had no effect")
	}
	at.Spec.AsOf = before.Format(time.RFC3339Nano)
	r, err := repo.Open(ctx, open(t, at), key)
	must(t, err)
	return r
}

// testObjectLock attacks a locked backup with the credentials of the server's administrator.
func testObjectLock(t *testing.T, server backendtest.S3) {
	ctx, admin := t.Context(), server.Admin
	bucket, at := server.Bucket(t, true)
	at.Spec.ObjectLock = durationpb.New(time.Hour)
	r, key := create(t, open(t, at))
	id, data := backUpRandom(t, r, time.Hour)
	for _, lock := range []time.Duration{48 * time.Hour, time.Hour} {
		_, err := backUp(t, r, data, lock)
		must(t, err)
	}
	for _, o := range slices.Collect(admin.ListObjectsIter(ctx, bucket, minio.ListObjectsOptions{Recursive: true, WithVersions: true})) {
		must(t, o.Err)
		chunk := strings.HasPrefix(o.Key, "argon/chunks/")
		if _, until, err := admin.GetObjectRetention(ctx, bucket, o.Key, o.VersionID); chunk && (err != nil || time.Until(*until) < 47*time.Hour) {
			t.Errorf("the lock of %s was not extended: %v, %v", o.Key, until, err)
		}
		if chunk && admin.PutObjectRetention(ctx, bucket, o.Key, minio.PutObjectRetentionOptions{
			VersionID: o.VersionID, GovernanceBypass: true, Mode: new(minio.Compliance), RetainUntilDate: new(time.Now().Add(time.Minute)),
		}) == nil {
			t.Errorf("the server shortened the lock of %s", o.Key)
		}
		err := admin.RemoveObject(ctx, bucket, o.Key, minio.RemoveObjectOptions{VersionID: o.VersionID, GovernanceBypass: true})
		if locked := chunk || strings.HasPrefix(o.Key, "argon/backups/"); locked != (err != nil) {
			t.Errorf("delete a version of %s: %v", o.Key, err)
		}
	}
	if admin.SuspendVersioning(ctx, bucket) == nil {
		t.Error("the server suspended versioning")
	}
	originals := slices.Collect(admin.ListObjectsIter(ctx, bucket, minio.ListObjectsOptions{Recursive: true, WithVersions: true}))
	r = attackAndRecover(t, server, bucket, at, key)
	for _, o := range originals { // This changes their modification times in SeaweedFS.
		must(t, admin.PutObjectRetention(ctx, bucket, o.Key, minio.PutObjectRetentionOptions{
			VersionID: o.VersionID, Mode: new(minio.Compliance), RetainUntilDate: new(time.Now().Add(1000 * time.Hour)),
		}))
	}
	if admin.RemoveBucket(ctx, bucket) == nil {
		t.Error("the server removed the bucket")
	}
	expectRestore(t, r, id, data)
}
