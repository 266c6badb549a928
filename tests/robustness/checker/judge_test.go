package main

import (
	"errors"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

const (
	key   = "/key"
	lease = 7
	// In the place of a revision: the call got no answer.
	lost = 0
)

var ofVaylix = rules{leaseRevisions: true, timeout: time.Minute, logger: zap.NewNop()}

// A story has calls on one key, each after the one before, and one watch. It begins with "a" at revision 2.
type story struct {
	calls  *model.AppendableHistory
	events []model.WatchResponse
	now    time.Duration
}

func begin() *story {
	s := &story{calls: model.NewAppendableHistory(identity.NewIDProvider())}
	s.calls.AppendRange(key, "", 0, 0, false, s.tick(), s.tick(), &clientv3.GetResponse{Header: header(1)}, nil)
	return s.put("a", 2).event("a", 2)
}

func header(revision int64) *pb.ResponseHeader { return &pb.ResponseHeader{Revision: revision} }

func failure(revision int64) error {
	if revision == lost {
		return errors.New("timeout")
	}
	return nil
}

func (s *story) tick() time.Duration {
	s.now += time.Millisecond
	return s.now
}

func (s *story) put(value string, revision int64) *story { return s.putWith(0, value, revision) }

func (s *story) putWith(lease int64, value string, revision int64) *story {
	answer := &clientv3.PutResponse{Header: header(revision)}
	s.calls.AppendPutWithLease(key, value, lease, s.tick(), s.tick(), answer, failure(revision))
	return s
}

func (s *story) loseDelete() *story {
	s.calls.AppendDelete(key, s.tick(), s.tick(), nil, failure(lost))
	return s
}

func (s *story) grant(revision int64) *story {
	answer := &clientv3.LeaseGrantResponse{ResponseHeader: header(revision), ID: lease}
	s.calls.AppendLeaseGrant(s.tick(), s.tick(), answer, failure(revision))
	return s
}

func (s *story) revoke(revision int64) *story {
	answer := &clientv3.LeaseRevokeResponse{Header: header(revision)}
	s.calls.AppendLeaseRevoke(lease, s.tick(), s.tick(), answer, failure(revision))
	return s
}

func (s *story) get(value string, revision int64) *story { return s.getAt(0, value, revision) }

// getAt takes "a" for version 1 of revision 2, "b" for version 2 of revision 3, and so on.
func (s *story) getAt(asked int64, value string, revision int64) *story {
	version := int64(value[0]-'a') + 1
	found := &mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), Version: version, ModRevision: version + 1}
	answer := &clientv3.GetResponse{Header: header(revision), Kvs: []*mvccpb.KeyValue{found}, Count: 1}
	s.calls.AppendRange(key, "", asked, 0, false, s.tick(), s.tick(), answer, nil)
	return s
}

// event takes the empty value for a deletion.
func (s *story) event(value string, revision int64) *story {
	event := model.PersistedEvent{Revision: revision, IsCreate: revision == 2}
	event.Event = model.Event{Type: model.PutOperation, Key: key, Value: model.ToValueOrHash(value)}
	if value == "" {
		event.Type = model.DeleteOperation
	}
	s.events = append(s.events, model.WatchResponse{Events: []model.WatchEvent{{PersistedEvent: event}}})
	return s
}

func (s *story) progress(revision int64) *story {
	s.events = append(s.events, model.WatchResponse{IsProgressNotify: true, Revision: revision})
	return s
}

func (s *story) reports() []report.ClientReport {
	watch := model.WatchOperation{Request: model.WatchRequest{Key: key, Revision: 1}, Responses: s.events}
	return []report.ClientReport{{KeyValue: s.calls.Operations(), Watch: []model.WatchOperation{watch}}}
}

func leased() *story { return begin().grant(3).putWith(lease, "b", 4).event("b", 4) }

func expectError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("expected an error with %q, got %v", text, err)
	}
}

func TestRightHistoriesPass(t *testing.T) {
	for name, s := range map[string]*story{
		"reads":                         begin().put("b", 3).get("b", 3).getAt(2, "a", 3),
		"a lost write without effect":   begin().put("x", lost).put("b", 3).event("b", 3),
		"a lost write with late effect": begin().put("b", lost).get("a", 2).event("b", 3).get("b", 3),
		"lease calls with revisions":    begin().grant(3).revoke(4).get("a", 4),
		"lease calls without revisions": begin().grant(2).revoke(2).get("a", 2),
		"a lost grant":                  begin().grant(lost).get("a", 2).get("a", 3),
		"a revoke of a key":             leased().revoke(5).event("", 5),
		"a lost revoke of a key":        leased().revoke(lost).event("", 5).put("c", 6),
		"a lost revoke, then a delete":  leased().revoke(lost).loseDelete().event("", 5).putWith(lease, "c", 6),
	} {
		if _, _, err := judge(s.reports(), ofVaylix); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestWrongHistoriesFail(t *testing.T) {
	for verdict, stories := range map[string]map[string]*story{
		"linearization: Failure": {
			"a stale read":                    begin().put("b", 3).get("a", 2),
			"a stale value, a fresh revision": begin().put("b", 3).get("a", 3),
			"a read that goes back":           begin().put("b", lost).event("b", 3).get("b", 3).get("a", 2),
			"two writes with one revision":    begin().put("b", 3).put("c", 3),
			"a read behind a grant":           begin().grant(3).get("a", 2),
			"a write hidden behind a grant":   begin().grant(lost).put("b", lost).get("b", 3),
			"a revoke without its event":      leased().revoke(5),
			"a put with a revoked lease":      begin().grant(3).revoke(4).putWith(lease, "b", 5),
		},
		"no request explains": {
			"a revision from nowhere":  begin().get("a", 3),
			"a revision after a grant": begin().grant(3).get("a", 4),
			"an event from nowhere":    begin().put("b", lost).event("x", 3),
			"a write applied twice":    begin().put("b", lost).event("b", 3).event("b", 4),
			"a write before its call":  begin().get("b", 3).put("b", lost).event("b", 3),
			"a lease that ends early":  leased().event("", 5),
		},
		"watch: Failure": {
			"a missing event":     begin().put("b", 3).put("c", 4).event("c", 4),
			"a repeated event":    begin().event("a", 2),
			"events out of order": begin().put("b", 3).put("c", 4).event("c", 4).event("b", 3),
			"a wrong value":       begin().put("b", 3).event("x", 3),
			"early progress":      begin().put("b", 3).progress(3),
		},
		"serializable: Failure": {"a wrong past": begin().put("b", 3).getAt(2, "b", 3)},
	} {
		for name, s := range stories {
			t.Run(name, func(t *testing.T) {
				_, _, err := judge(s.reports(), ofVaylix)
				expectError(t, err, verdict)
			})
		}
	}
}

func TestEtcdGetsNoFillers(t *testing.T) {
	ofEtcd := ofVaylix
	ofEtcd.leaseRevisions = false
	_, _, err := judge(begin().grant(3).reports(), ofEtcd)
	expectError(t, err, "no request explains")
}

func TestATimeoutIsNoPass(t *testing.T) {
	// The search tries each subset of these concurrent reads before it can refuse the last read.
	const readers = 64
	s := begin()
	for range readers {
		s.get("a", 2)
	}
	reports := s.get("b", 2).reports()
	reads := reports[0].KeyValue[2:][:readers]
	for at := range reads {
		reads[at].ClientId, reads[at].Return = at+1, reads[readers-1].Return
	}
	hasty := ofVaylix
	hasty.timeout = 10 * time.Millisecond
	result, _, err := judge(reports, hasty)
	expectError(t, err, "linearization")
	if status := result.Linearization.Status; status != validate.Timeout && status != validate.DeadlineExceeded {
		t.Errorf("the search ended with %q", status)
	}
}

func TestIdleHistoriesFail(t *testing.T) {
	_, _, err := judge(nil, ofVaylix)
	expectError(t, err, "assumptions")
	s := begin()
	for number := range 100 {
		s.put(strconv.Itoa(number), lost)
	}
	expectError(t, count(s.reports()).checkWork(), "too little work: 1 writes")
}

func TestAKeptHistoryFailsAgain(t *testing.T) {
	reports, folder := begin().put("b", 3).get("a", 2).reports(), filepath.Join(t.TempDir(), "history")
	result, _, err := judge(reports, ofVaylix)
	expectError(t, err, "the revision went back")
	if err := keep(folder, reports, ofVaylix, result.Linearization); err != nil {
		t.Fatal(err)
	}
	expectError(t, judgeAgain(folder, ofVaylix), "linearization: Failure")
}
