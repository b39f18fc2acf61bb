package main

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// observations are the events that the nodes of a fleet have reported, with their times.
type observations struct {
	lock sync.Mutex
	// Nodes that were stopped on purpose and have not been restarted.
	gone        map[string]bool
	deaths      map[string]map[int]time.Time
	falseDeaths int
	// The nodes on the first side of a partition, which have the lowest numbers.
	firstSide map[string]bool
	// Running nodes that their own side has declared dead.
	victims   map[string]bool
	allDeaths int
	// The length of the expected broadcast, and the time at which each node received it.
	awaited  int
	receipts map[int]time.Time
	// The receiver of each broadcast so far, expected or not.
	receivers []int
}

func (n *observations) died(observer int, name string) {
	now := time.Now()
	n.lock.Lock()
	defer n.lock.Unlock()
	n.allDeaths++
	if !n.gone[name] {
		if n.firstSide[name] == (observer < len(n.firstSide)) {
			n.falseDeaths++
			if n.victims != nil {
				n.victims[name] = true
			}
		}
		return
	}
	if n.deaths[name] == nil {
		n.deaths[name] = map[int]time.Time{}
	}
	if _, known := n.deaths[name][observer]; !known {
		n.deaths[name][observer] = now
	}
}

func (n *observations) split(firstSide map[string]bool) {
	n.lock.Lock()
	defer n.lock.Unlock()
	n.firstSide, n.victims = firstSide, map[string]bool{}
}

func (n *observations) deathCounts() (all, victims int) {
	n.lock.Lock()
	defer n.lock.Unlock()
	return n.allDeaths, len(n.victims)
}

func (n *observations) received(observer int, length int) {
	now := time.Now()
	n.lock.Lock()
	defer n.lock.Unlock()
	n.receivers = append(n.receivers, observer)
	if _, known := n.receipts[observer]; !known && n.awaited == length {
		n.receipts[observer] = now
	}
}

func (n *observations) countReceipts(nodes []int) (count int) {
	n.lock.Lock()
	defer n.lock.Unlock()
	for _, receiver := range n.receivers {
		if slices.Contains(nodes, receiver) {
			count++
		}
	}
	return count
}

func (n *observations) setGone(name string, gone bool) {
	n.lock.Lock()
	defer n.lock.Unlock()
	delete(n.deaths, name)
	n.gone[name] = gone
}

func (n *observations) awaitBroadcast(length int) {
	n.lock.Lock()
	defer n.lock.Unlock()
	n.awaited, n.receipts = length, map[int]time.Time{}
}

func (n *observations) falseDeathCount() int {
	n.lock.Lock()
	defer n.lock.Unlock()
	return n.falseDeaths
}

func (n *observations) receiptCount() int {
	n.lock.Lock()
	defer n.lock.Unlock()
	return len(n.receipts)
}

func (n *observations) lastReceipt(began time.Time) *float64 {
	n.lock.Lock()
	defer n.lock.Unlock()
	_, last := ends(n.receipts, began)
	return last
}

// deathsOf returns how many nodes have declared this one dead, and the times of the first and the
// last one.
func (n *observations) deathsOf(name string, began time.Time) (int, *float64, *float64) {
	n.lock.Lock()
	defer n.lock.Unlock()
	first, last := ends(n.deaths[name], began)
	return len(n.deaths[name]), first, last
}

// ends returns the earliest and the latest of these times, in milliseconds after began.
func ends(times map[int]time.Time, began time.Time) (first, last *float64) {
	for _, at := range times {
		millis := at.Sub(began).Seconds() * 1e3
		if first == nil || millis < *first {
			first = &millis
		}
		if last == nil || millis > *last {
			last = &millis
		}
	}
	return first, last
}

// relay records the events of a node, and forwards each broadcast once. The library leaves
// forwarding to the application.
type relay struct {
	number       int
	observations *observations
	arrivals     *arrivals
	queue        memberlist.TransmitLimitedQueue
	// The application state, which has one bit per write.
	writes atomic.Uint32

	lock sync.Mutex
	node *memberlist.Memberlist
	seen map[string]bool
}

// relayedBroadcast is a broadcast in the queue.
type relayedBroadcast []byte

func (relayedBroadcast) Invalidates(memberlist.Broadcast) bool { return false }
func (r relayedBroadcast) Message() []byte                     { return r }
func (relayedBroadcast) Finished()                             {}
func (relayedBroadcast) UniqueBroadcast()                      {}

// send queues a broadcast if it is new, and returns whether it is.
func (r *relay) send(message []byte) bool {
	r.lock.Lock()
	isNew := !r.seen[string(message)]
	r.seen[string(message)] = true
	r.lock.Unlock()
	if isNew {
		r.queue.QueueBroadcast(relayedBroadcast(message))
	}
	return isNew
}

func (r *relay) memberCount() int {
	r.lock.Lock()
	defer r.lock.Unlock()
	if r.node == nil {
		return 1
	}
	return r.node.NumMembers()
}

func (r *relay) NotifyMsg(message []byte) {
	if r.arrivals.record(message) {
		return
	}
	// The library reuses its buffer.
	if r.send(append([]byte{}, message...)) {
		r.observations.received(r.number, len(message))
	}
}

func (r *relay) NotifyLeave(node *memberlist.Node) {
	if recordOf(node).State == memberlist.StateDead {
		r.observations.died(r.number, node.Name)
	}
}

func (r *relay) GetBroadcasts(overhead, limit int) [][]byte {
	return r.queue.GetBroadcasts(overhead, limit)
}

// LocalState is empty until the first write, so it adds no traffic to the other measurements.
func (r *relay) LocalState(bool) []byte {
	if writes := r.writes.Load(); writes != 0 {
		return []byte{byte(writes)}
	}
	return nil
}

func (r *relay) MergeRemoteState(state []byte, _ bool) {
	if len(state) == 1 {
		r.writes.Or(uint32(state[0]))
	}
}

func (r *relay) NotifyJoin(*memberlist.Node)   {}
func (r *relay) NotifyUpdate(*memberlist.Node) {}
func (r *relay) NodeMeta(int) []byte           { return nil }
