package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"github.com/pierrec/lz4/v4"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	. "holdfast/compat/etcd/harness"
)

// Numbers of fields in proto/holdfast/archive.proto, log.proto and replication.proto, named by message and field.
const (
	segmentEntries = 3
	entryKind      = 2
	entryPayload   = 3
	batchCommands  = 2

	commandPut         = 1
	commandDeleteRange = 2
	commandTxn         = 3
	commandCompact     = 4
	commandLeaseGrant  = 5
	commandLeaseRevoke = 6
	commandIdempotency = 17
	commandReplication = 26

	idempotencyKey    = 1
	idempotencyNumber = 2

	replicationEpoch    = 1
	replicationDemote   = 3
	replicationMigrate  = 12
	migrationGeneration = 1
	migrationPromote    = 11

	recordTimeline  = 1
	recordEpoch     = 2
	epochPrimary    = 3
	epochStart      = 4
	clusterTimeline = 5
	positionIndex   = 2
)

const kindBatch = 1

// message is an encoded protobuf message. So few fields are read that generated code is not worth a compiler.
type message []byte

// all returns each value of a field, without its tag and length.
func (m message) all(field protowire.Number) (values []message) {
	for len(m) > 0 {
		number, kind, length := protowire.ConsumeField(m)
		Check(protowire.ParseError(length))
		if value := m[protowire.SizeTag(number):length]; number == field {
			if kind == protowire.BytesType {
				value, _ = protowire.ConsumeBytes(value)
			}
			values = append(values, value)
		}
		m = m[length:]
	}
	return values
}

// get returns nil only if the field is absent.
func (m message) get(field protowire.Number) message {
	if values := m.all(field); len(values) > 0 {
		return values[0]
	}
	return nil
}

func (m message) number(field protowire.Number) uint64 {
	value, _ := protowire.ConsumeVarint(m.get(field))
	return value
}

// Not the temporary name of an upload.
var objectName = regexp.MustCompile(`^(\d{20})-\d{20}-[0-9a-f]{64}$`)

// readObjects visits the objects that match a pattern, with the first number in their names.
// docs/internals/formats.md has their format.
func readObjects(pattern string, visit func(number uint64, content message)) {
	for _, path := range Must(filepath.Glob(pattern)) {
		name := objectName.FindStringSubmatch(filepath.Base(path))
		object, err := os.ReadFile(path)
		if name == nil || errors.Is(err, fs.ErrNotExist) {
			continue
		}
		Check(err)
		end := len(object) - 4
		if end < 12 || string(object[:8]) != "HFARCH01" ||
			crc32.ChecksumIEEE(object[:end]) != binary.LittleEndian.Uint32(object[end:]) {
			log.Fatalf("object corrupt: %s", path)
		}
		content := make([]byte, binary.LittleEndian.Uint32(object[8:]))
		visit(Must(strconv.ParseUint(name[1], 10, 64)), content[:Must(lz4.UncompressBlock(object[12:end], content))])
	}
}

// raftLog has the archived entries of a cluster by their indexes.
type raftLog map[uint64]message

func readLog(c *cluster) raftLog {
	entries := raftLog{}
	readObjects(filepath.Join(c.archive(), "*/log/*"), func(index uint64, segment message) {
		for _, entry := range segment.all(segmentEntries) {
			if known, ok := entries[index]; ok && !bytes.Equal(known, entry) {
				log.Fatalf("segments differ: entry %d in %s", index, c.archive())
			}
			entries[index] = entry
			index++
		}
	})
	return entries
}

// commandsFrom skips the entries before the archive has started, and stops at a later one that is missing.
func (l raftLog) commandsFrom(first uint64) (commands []message) {
	if len(l) == 0 {
		return nil
	}
	for index := max(first, slices.Min(slices.Collect(maps.Keys(l)))); l[index] != nil; index++ {
		if l[index].number(entryKind) == kindBatch {
			commands = append(commands, l[index].get(entryPayload).all(batchCommands)...)
		}
	}
	return commands
}

func decode[T any, P interface {
	*T
	proto.Message
}](m message) P {
	if m == nil {
		return nil
	}
	decoded := P(new(T))
	Check(proto.Unmarshal(m, decoded))
	return decoded
}

// toRequests keeps the commands of clients. The leases of the traffic are too long to expire.
//
// The agent repeats writes, and only the first with an idempotency key may be executed. If a member executed another
// one too, the revisions in the history would not match these requests.
func toRequests(commands []message) (requests []request) {
	seen := map[string]bool{}
	for _, command := range commands {
		if idempotency := command.get(commandIdempotency); idempotency != nil {
			key := fmt.Sprintf("%x/%d", idempotency.get(idempotencyKey), idempotency.number(idempotencyNumber))
			if seen[key] {
				continue
			}
			seen[key] = true
		}
		r := &pb.InternalRaftRequest{
			Put:         decode[pb.PutRequest](command.get(commandPut)),
			DeleteRange: decode[pb.DeleteRangeRequest](command.get(commandDeleteRange)),
			Txn:         decode[pb.TxnRequest](command.get(commandTxn)),
			Compaction:  decode[pb.CompactionRequest](command.get(commandCompact)),
			LeaseGrant:  decode[pb.LeaseGrantRequest](command.get(commandLeaseGrant)),
			LeaseRevoke: decode[pb.LeaseRevokeRequest](command.get(commandLeaseRevoke)),
		}
		if isClientWrite(r) {
			requests = append(requests, r)
		}
	}
	return requests
}

// readRequests returns the writes of a cluster that has always been the primary.
func readRequests(c *cluster) []request { return toRequests(readLog(c).commandsFrom(0)) }
