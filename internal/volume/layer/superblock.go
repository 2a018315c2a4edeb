package layer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

// FormatVersion is the on-disk format that this package reads and writes.
const FormatVersion = 2

// RegionSize is the default granularity of change tracking, in bytes. An existing replica uses the
// region size stored in its superblock, which may differ.
const RegionSize = 1 << 20

// BlockSize is the size of one superblock copy. A disk's atomic write unit is no larger than this,
// and the checksum detects a torn copy.
const BlockSize = 4096

const magic = "ARGONSB1"

// Superblock is a replica's metadata.
type Superblock struct {
	// Sequence increases with each write. Of the two copies on disk, the valid copy with the higher
	// Sequence is current.
	Sequence    uint64
	ClusterID   string // at most 32 bytes, like VolumeID
	VolumeID    string
	ReplicaID   uint32
	RegionSize  uint32
	Size        uint64
	SealedEpoch uint64
	Incarnation uint64
	// Generation is the generation in which the replica was created or reset. It is the lower bound
	// for every region's stamp.
	Generation uint64
	Health     wire.Health
	// Clean is set if all writes were flushed and there have been none since.
	Clean bool
	// BootID identifies the kernel boot in which the replica was last opened. It is at most 40
	// bytes long.
	BootID string
	// Boots counts the kernel boots in which the replica has been opened, starting at 1. Only the
	// bits that are set in the mask maxBoot are significant.
	Boots uint32
	// Layers lists the layers, oldest first. There is at least one, and the newest receives writes.
	Layers []Entry
	// Base provides the blocks that no layer holds, within the first BaseSize bytes.
	Base     BaseRef
	BaseSize uint64
	Sums     SumState
	// Roster is the last roster that a primary sent, and RosterIncarnation the replica's incarnation at that time.
	Roster            wire.Roster
	RosterIncarnation uint64
}

// RecordBoot records the boot in which the replica is being opened, and reports whether it was last
// opened in the same boot. If so, no writes in the page cache were lost.
func (s *Superblock) RecordBoot(bootID string) (same bool) {
	same = s.BootID == bootID
	if !same || s.Boots == 0 {
		s.BootID, s.Boots = bootID, s.Boots+1
	}
	s.Sums.Valid = s.Sums.Valid && (same || s.Sums.Before == Unknown)
	return same
}

// Entry describes a layer and the snapshot, if any, that ends with it.
type Entry struct {
	// Number appears in the names of the layer's files.
	Number uint32
	// Snapshot is the ID of the snapshot that ends with this layer, or 0 if there is none.
	Snapshot uint32
	// Generation and Size are those of the volume when the snapshot was taken.
	Generation, Size uint64
}

// BaseRef identifies a replica's base: an image, another volume's snapshot, or nothing.
type BaseRef struct {
	Image    string // at most 32 bytes, like Volume
	Volume   string
	Snapshot uint32
}

// MaxLayers is the number of layers that fit in a superblock.
const MaxLayers = 128

// Errors returned by Parse.
var (
	// ErrNoSuperblock indicates that a block is damaged or is not a superblock.
	ErrNoSuperblock = errors.New("no valid superblock")
	// ErrFormat indicates that the superblock is intact, but has another format version.
	ErrFormat = errors.New("unsupported format")
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Offsets within a superblock. All integers are little-endian.
const (
	offMagic, offVersion, offRegion = 0, 8, 12
	offSequence, offCluster, offVol = 16, 24, 56
	offReplica, offHealth, offClean = 88, 92, 93
	offSize, offSealed, offIncarn   = 96, 104, 112
	offGeneration, offBoot          = 120, 128
	offLayers, offBoots             = 168, 172
	offBaseImage, offBaseVolume     = 176, 208
	offBaseSnap, offBaseSize        = 240, 248
	offEntries, entrySize, offSum   = 256, 28, BlockSize - 4
	offSumsValid, offSumsLayers     = 94, 95
	offSumsBefore, offTableWrites   = 3840, 3848
	offRosterGen, offRosterMask     = 3856, 3864
	offRosterNewest, offRollback    = 3872, 3876
	offRosterIncarn                 = 3880
	entNumber, entSnap, entGen      = 0, 4, 8
	entBytes                        = 16
	idLen, bootLen                  = 32, 40
)

// Marshal encodes the superblock.
func (s Superblock) Marshal() ([]byte, error) {
	for _, id := range []string{s.ClusterID, s.VolumeID, s.Base.Image, s.Base.Volume} {
		if len(id) > idLen {
			return nil, fmt.Errorf("superblock: ID %q is too long", id)
		}
	}
	if len(s.BootID) > bootLen {
		return nil, fmt.Errorf("superblock: boot ID %q is too long", s.BootID)
	}
	if len(s.Layers) == 0 || len(s.Layers) > MaxLayers {
		return nil, fmt.Errorf("superblock: invalid layer count %d (want 1-%d)", len(s.Layers), MaxLayers)
	}
	b := make([]byte, BlockSize)
	copy(b[offMagic:], magic)
	binary.LittleEndian.PutUint32(b[offVersion:], FormatVersion)
	binary.LittleEndian.PutUint32(b[offRegion:], s.RegionSize)
	binary.LittleEndian.PutUint64(b[offSequence:], s.Sequence)
	copy(b[offCluster:offCluster+idLen], s.ClusterID)
	copy(b[offVol:offVol+idLen], s.VolumeID)
	binary.LittleEndian.PutUint32(b[offReplica:], s.ReplicaID)
	b[offHealth] = byte(s.Health)
	if s.Clean {
		b[offClean] = 1
	}
	binary.LittleEndian.PutUint64(b[offSize:], s.Size)
	binary.LittleEndian.PutUint64(b[offSealed:], s.SealedEpoch)
	binary.LittleEndian.PutUint64(b[offIncarn:], s.Incarnation)
	binary.LittleEndian.PutUint64(b[offGeneration:], s.Generation)
	copy(b[offBoot:offBoot+bootLen], s.BootID)
	copy(b[offBaseImage:offBaseImage+idLen], s.Base.Image)
	copy(b[offBaseVolume:offBaseVolume+idLen], s.Base.Volume)
	binary.LittleEndian.PutUint32(b[offBaseSnap:], s.Base.Snapshot)
	binary.LittleEndian.PutUint64(b[offBaseSize:], s.BaseSize)
	binary.LittleEndian.PutUint32(b[offLayers:], uint32(len(s.Layers)))
	binary.LittleEndian.PutUint32(b[offBoots:], s.Boots)
	s.Sums.put(b)
	binary.LittleEndian.PutUint64(b[offRosterGen:], s.Roster.Generation)
	binary.LittleEndian.PutUint64(b[offRosterMask:], s.Roster.Mask)
	binary.LittleEndian.PutUint32(b[offRosterNewest:], s.Roster.Newest)
	binary.LittleEndian.PutUint32(b[offRollback:], s.Roster.RollbackTo)
	binary.LittleEndian.PutUint64(b[offRosterIncarn:], s.RosterIncarnation)
	for i, e := range s.Layers {
		e.put(b[offEntries+i*entrySize:])
	}
	binary.LittleEndian.PutUint32(b[offSum:], crc32.Checksum(b[:offSum], castagnoli))
	return b, nil
}

func (s SumState) put(b []byte) {
	if s.Valid {
		b[offSumsValid] = 1
	}
	b[offSumsLayers] = s.Layers
	binary.LittleEndian.PutUint64(b[offSumsBefore:], s.Before)
	binary.LittleEndian.PutUint64(b[offTableWrites:], s.TableWrites)
}

func parseSumState(b []byte) SumState {
	return SumState{
		Valid:       b[offSumsValid] == 1,
		Layers:      b[offSumsLayers],
		Before:      binary.LittleEndian.Uint64(b[offSumsBefore:]),
		TableWrites: binary.LittleEndian.Uint64(b[offTableWrites:]),
	}
}

func (e Entry) put(b []byte) {
	binary.LittleEndian.PutUint32(b[entNumber:], e.Number)
	binary.LittleEndian.PutUint32(b[entSnap:], e.Snapshot)
	binary.LittleEndian.PutUint64(b[entGen:], e.Generation)
	binary.LittleEndian.PutUint64(b[entBytes:], e.Size)
}

func parseEntry(b []byte) Entry {
	return Entry{
		Number:     binary.LittleEndian.Uint32(b[entNumber:]),
		Snapshot:   binary.LittleEndian.Uint32(b[entSnap:]),
		Generation: binary.LittleEndian.Uint64(b[entGen:]),
		Size:       binary.LittleEndian.Uint64(b[entBytes:]),
	}
}

// Parse decodes and validates a superblock.
func Parse(b []byte) (Superblock, error) {
	var s Superblock
	if len(b) != BlockSize || string(b[offMagic:offMagic+len(magic)]) != magic ||
		crc32.Checksum(b[:offSum], castagnoli) != binary.LittleEndian.Uint32(b[offSum:]) {
		return s, ErrNoSuperblock
	}
	version := binary.LittleEndian.Uint32(b[offVersion:])
	if version != FormatVersion {
		return s, fmt.Errorf("%w %d (want %d): install the version of argon that wrote the replica", ErrFormat, version, FormatVersion)
	}
	s = Superblock{
		Sequence:    binary.LittleEndian.Uint64(b[offSequence:]),
		ClusterID:   cString(b[offCluster : offCluster+idLen]),
		VolumeID:    cString(b[offVol : offVol+idLen]),
		ReplicaID:   binary.LittleEndian.Uint32(b[offReplica:]),
		RegionSize:  binary.LittleEndian.Uint32(b[offRegion:]),
		Size:        binary.LittleEndian.Uint64(b[offSize:]),
		SealedEpoch: binary.LittleEndian.Uint64(b[offSealed:]),
		Incarnation: binary.LittleEndian.Uint64(b[offIncarn:]),
		Generation:  binary.LittleEndian.Uint64(b[offGeneration:]),
		Health:      wire.Health(b[offHealth]),
		Clean:       b[offClean] == 1,
		BootID:      cString(b[offBoot : offBoot+bootLen]),
		Sums:        parseSumState(b),
		Boots:       binary.LittleEndian.Uint32(b[offBoots:]),
		Roster: wire.Roster{
			Generation: binary.LittleEndian.Uint64(b[offRosterGen:]),
			Mask:       binary.LittleEndian.Uint64(b[offRosterMask:]),
			Newest:     binary.LittleEndian.Uint32(b[offRosterNewest:]),
			RollbackTo: binary.LittleEndian.Uint32(b[offRollback:]),
		},
		RosterIncarnation: binary.LittleEndian.Uint64(b[offRosterIncarn:]),
	}
	layers := binary.LittleEndian.Uint32(b[offLayers:])
	if s.Health < wire.Good || s.Health > wire.Failed || layers == 0 || layers > MaxLayers {
		return s, ErrNoSuperblock
	}
	s.Base = BaseRef{
		Image:    cString(b[offBaseImage : offBaseImage+idLen]),
		Volume:   cString(b[offBaseVolume : offBaseVolume+idLen]),
		Snapshot: binary.LittleEndian.Uint32(b[offBaseSnap:]),
	}
	s.BaseSize = binary.LittleEndian.Uint64(b[offBaseSize:])
	for i := range int(layers) {
		s.Layers = append(s.Layers, parseEntry(b[offEntries+i*entrySize:]))
	}
	return s, s.check()
}

// check rejects layer lists that this package never writes.
func (s Superblock) check() error {
	numbers, snapshots := map[uint32]bool{}, map[uint32]bool{}
	for i, e := range s.Layers {
		top := i == len(s.Layers)-1
		if numbers[e.Number] || e.Snapshot != 0 && (top || snapshots[e.Snapshot]) {
			return ErrNoSuperblock
		}
		numbers[e.Number], snapshots[e.Snapshot] = true, true
	}
	return nil
}

// cString returns the bytes before the first NUL.
func cString(b []byte) string {
	for i, c := range b {
		if c == 0 {
			return string(b[:i])
		}
	}
	return string(b)
}
