package compat

import (
	"bytes"
	"context"
	"crypto/sha256"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.uber.org/zap"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

func parseRecords(release string) (records []proto.Message) {
	text := string(must(os.ReadFile(filepath.Join("records", release+".txt"))))
	for _, paragraph := range strings.Split(text, "\n\n")[1:] {
		name, fields, _ := strings.Cut(paragraph, "\n")
		r := must(protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName(name))).New().Interface()
		check(prototext.Unmarshal([]byte(fields), r))
		records = append(records, r)
	}
	return records
}

// first returns the first record of type T.
func first[T proto.Message](records []proto.Message) T {
	return records[slices.IndexFunc(records, func(r proto.Message) bool { _, ok := r.(T); return ok })].(T)
}

func writeCatalog(f fixture) {
	ctx, cli, cluster := f.Context(), catalogtest.Start(f), first[*argonv1.Cluster](f.records)
	ca := must(pki.NewCA(clusterID, created))
	cluster.CaCertificatePem = string(pki.EncodeCertificate(ca.Cert))
	store := must(catalog.Create(ctx, cli, cluster))
	check(store.PutSecret(ctx, pki.CAKeySecretOf(cluster.GetCaCertificatePem()), must(pki.EncodeKey(ca.Key))))
	keys := secret.Keys{Dir: secret.Dir(".")}
	keys.Fetch = func(context.Context, string) ([]byte, error) { return []byte(testKey), nil }
	check(keys.Add(ctx, cluster.GetSecretKeyId(), first[*catalogv1.Secret](f.records), []byte("test-only value"), created))
	for _, r := range f.records {
		switch r := r.(type) {
		case *argonv1.Cluster:
		case *argonv1.Event:
			check(store.Events.Append(ctx, r))
		case *argonv1.Lease:
			check(store.PutLease(ctx, must(cli.Grant(ctx, 3600)).ID, 0, r))
		case *argonv1.PrimaryStatus:
			check(store.PutVolumeStatus(ctx, r))
		case *argonv1.Usage:
			check(store.PutUsage(ctx, r))
		default:
			check(store.Txn().CreateUnchecked(r).Commit(ctx))
		}
	}
	backups := recovery.Backups{
		Session: func() (*etcd.Session, error) { return &etcd.Session{Client: cli}, nil },
		Now:     func() time.Time { return created }, Dir: ".",
		Confined: func() bool { return false }, DiskFull: func() bool { return false },
	}
	check(backups.TakeBackup(ctx))
	st, _, err := recovery.ReadCopy(catalogBackup)
	check(err)
	for kind, records := range recordsOf(st) {
		f.equal("the records file includes "+kind, len(records) > 0, true)
	}
}

const catalogBackup = "catalog-copies/20200102T030405Z.catalog"

func readCatalog(f fixture) {
	st, head, err := recovery.ReadCopy(catalogBackup)
	check(err)
	f.equal("header", head, recovery.CopyHead{
		ClusterID: clusterID, ClusterName: "test", Incarnation: 1, Revision: st.Revision, Taken: created,
	})
	f.equal("damaged records", len(st.Damaged), 0)
	ctx, store, keys := f.Context(), restoreCatalog(f), secret.Keys{Dir: secret.Dir(".")}
	f.equal("secret", string(must(keys.Open(ctx, st.Secrets.Get("SECRET"), 1))), "test-only value")
	getSecret := func(name string) ([]byte, error) { return store.GetSecret(ctx, name) }
	must(pki.FindCA(st.Cluster.GetCaCertificatePem(), getSecret))
	reserved := must(store.Reservations(ctx, 0))
	for key, ids := range st.Claims() {
		f.equal("owner of "+key, []string{reserved[key]}, ids)
	}
	web := must(store.WithCloudInit(ctx, must(store.Machines.ByName(ctx, "web"))))
	web.Spec.CloudInit.ContentId = ""
	st.Machines.Put("MACHINE", web)

	events := must(store.Events.List(ctx, 1, catalog.EventFilter{}))
	got := []proto.Message{st.Cluster, must(store.Tokens.Get(ctx, "TOKEN")), events[0]}
	for _, records := range recordsOf(st) {
		got = append(got, records...)
	}
	compareRecords(f, got)
}

// compareRecords expects exactly the release's records. An unknown field at any depth is a difference.
func compareRecords(f fixture, got []proto.Message) {
	for _, r := range got {
		clearGenerated(r)
		if i := slices.IndexFunc(f.records, func(want proto.Message) bool { return proto.Equal(r, want) }); i >= 0 {
			f.records = slices.Delete(f.records, i, i+1)
		} else {
			f.Errorf("unexpected %T: %v", r, r)
		}
	}
	for _, r := range f.records {
		f.Errorf("missing %T: %v", r, r)
	}
}

// restoreCatalog runs etcd on the backup's snapshot, without listeners, to read the keys that a State omits.
func restoreCatalog(f fixture) *catalog.Store {
	snapshot := bytes.SplitN(must(os.ReadFile(catalogBackup)), []byte("\n"), 3)[2]
	check(os.WriteFile("snapshot", snapshot[:len(snapshot)-sha256.Size], 0o600))
	cfg := embed.NewConfig()
	cfg.Dir, cfg.ListenClientUrls, cfg.ListenPeerUrls = "etcd", nil, nil
	cfg.ZapLoggerBuilder, cfg.UnsafeNoFsync = embed.NewZapLoggerBuilder(zap.NewNop()), true
	check(etcd.RestoreSnapshot("snapshot", cfg.Dir, cfg.Name, embed.DefaultInitialAdvertisePeerURLs, "restored"))
	server := must(embed.StartEtcd(cfg))
	f.Cleanup(server.Close)
	<-server.Server.ReadyNotify()
	return must(catalog.Open(f.Context(), v3client.New(server.Server)))
}

// recordsOf returns the records in each field of st that has the type catalog.Records.
func recordsOf(st *catalog.State) map[string][]proto.Message {
	all := map[string][]proto.Message{}
	for field, v := range reflect.ValueOf(st).Elem().Fields() {
		if strings.HasPrefix(field.Type.Name(), "Records[") {
			all[field.Name] = nil
			for r := range v.Addr().MethodByName("Values").Call(nil)[0].Seq() {
				all[field.Name] = append(all[field.Name], r.Interface().(proto.Message))
			}
		}
	}
	return all
}

// clearGenerated clears the fields that the records file cannot state.
func clearGenerated(r proto.Message) {
	if object, ok := r.(schema.Object); ok {
		object.GetMeta().Revision, object.GetMeta().CreatedRevision = 0, 0
	}
	switch r := r.(type) {
	case *argonv1.Cluster:
		r.CaCertificatePem = ""
	case *argonv1.Event:
		r.Id = ""
	case *argonv1.Lease, *argonv1.Token, *argonv1.ClientCertificate:
		r.ProtoReflect().Clear(r.ProtoReflect().Descriptor().Fields().ByName("revision"))
	case *catalogv1.Secret:
		r.Values = nil
	}
}
