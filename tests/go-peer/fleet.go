package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net/netip"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// fleet runs many nodes in one process, for the benchmark that compares libraries. Its commands and
// answers are documented in bench/fleet/src/protocol.rs.
type fleet struct {
	slots        []slot
	encrypted    bool
	wan          bool
	hosts        []host
	arrivals     arrivals
	observations observations
	payloads     uint64
}

// slot is the place of a node. A restarted node has the name and address of its slot.
type slot struct {
	node  *memberlist.Memberlist
	relay *relay
	port  int
}

// host has the addresses of a node that does not share 127.0.0.1 with the others.
type host struct {
	Bind      netip.AddrPort
	Advertise netip.AddrPort
}

type fleetCommand struct {
	Command   string
	Nodes     json.RawMessage
	Encrypted bool
	InFlight  int `json:"in_flight"`
	LimitMs   int `json:"limit_ms"`
	PauseMs   int `json:"pause_ms"`
	Bytes     int
	Boundary  int
	QuietMs   int `json:"quiet_ms"`
	Hosts     []host
	Wan       bool
	Kind      string
	From      int
	To        []int
}

type fleetAnswer struct {
	Error       string     `json:"error,omitempty"`
	TookMs      *float64   `json:"took_ms"`
	Failed      int        `json:"failed"`
	Missing     int        `json:"missing"`
	FirstMs     []*float64 `json:"first_ms"`
	LastMs      []*float64 `json:"last_ms"`
	CallsMs     []*float64 `json:"calls_ms,omitempty"`
	Receipts    int        `json:"receipts"`
	FalseDeaths int        `json:"false_deaths"`
	Ports       []int      `json:"ports,omitempty"`
	Victims     int        `json:"victims"`
}

// The interval between checks whether a command is complete. The other fleets have the same.
const fleetLookEvery = 2 * time.Millisecond

const leaveLimit = 30 * time.Second

// fleetKey is the first half of the benchmark's key.
var fleetKey = []byte("a key that everybody may know, 1")[:16]

// runFleet executes the commands of the input until its end.
func runFleet(in io.Reader, out io.Writer) error {
	writer := json.NewEncoder(out)
	hello := map[string]string{"implementation": "go", "version": libraryVersion()}
	if err := writer.Encode(hello); err != nil {
		return err
	}
	fleet := &fleet{observations: observations{deaths: map[string]map[int]time.Time{}, gone: map[string]bool{}}}
	for line := range commandLines(in) {
		var command fleetCommand
		answer, err := fleetAnswer{}, json.Unmarshal(line, &command)
		if err == nil {
			answer, err = fleet.execute(command)
		}
		if err != nil {
			answer.Error = err.Error()
		}
		answer.FalseDeaths = fleet.observations.falseDeathCount()
		// An empty list must not become null.
		answer.FirstMs = append([]*float64{}, answer.FirstMs...)
		answer.LastMs = append([]*float64{}, answer.LastMs...)
		if err := writer.Encode(answer); err != nil {
			return err
		}
	}
	return nil
}

// commandLines returns the lines of the input. The process exits at the end of the input, even
// during a command, because its driver has ended.
func commandLines(in io.Reader) <-chan []byte {
	lines := make(chan []byte)
	go func() {
		scanner := bufio.NewScanner(in)
		for scanner.Scan() {
			lines <- append([]byte{}, scanner.Bytes()...)
		}
		os.Exit(0)
	}()
	return lines
}

func libraryVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, module := range info.Deps {
			if module.Path == "github.com/hashicorp/memberlist" {
				return module.Version
			}
		}
	}
	return "unknown"
}

func (f *fleet) execute(command fleetCommand) (fleetAnswer, error) {
	deadline := time.Now().Add(time.Duration(command.LimitMs) * time.Millisecond)
	var count int
	var numbers []int
	if command.Command == "create" {
		if err := json.Unmarshal(command.Nodes, &count); err != nil {
			return fleetAnswer{}, err
		}
	} else if command.Nodes != nil {
		if err := json.Unmarshal(command.Nodes, &numbers); err != nil {
			return fleetAnswer{}, err
		}
	}
	if command.Command != "create" && len(f.slots) == 0 {
		return fleetAnswer{}, fmt.Errorf("%s: there are no nodes", command.Command)
	}
	switch command.Command {
	case "create":
		if count < 2 || len(f.slots) > 0 {
			return fleetAnswer{}, errors.New("create: once, and at least two nodes")
		}
		f.hosts, f.wan = command.Hosts, command.Wan
		return f.create(count, command.Encrypted)
	case "join":
		for number := 1; number < len(f.slots); number++ {
			numbers = append(numbers, number)
		}
		pause := time.Duration(command.PauseMs) * time.Millisecond
		return f.join(numbers, command.InFlight, pause, time.Now(), deadline)
	case "broadcast":
		return f.broadcast(command.Bytes, deadline)
	case "count_receipts":
		return fleetAnswer{Receipts: f.observations.countReceipts(numbers)}, nil
	case "call":
		return f.call(command, deadline)
	case "split":
		return f.split(command.Boundary), nil
	case "heal":
		return f.heal(time.Duration(command.QuietMs)*time.Millisecond, deadline), nil
	case "write_state":
		f.writeState(command.Boundary)
		return fleetAnswer{}, nil
	case "await_state":
		return f.awaitState(deadline), nil
	case "kill":
		return f.kill(numbers, deadline)
	case "leave":
		return f.leave(numbers, deadline)
	case "restart":
		return f.restart(command.InFlight, time.Duration(command.LimitMs)*time.Millisecond)
	default:
		return fleetAnswer{}, fmt.Errorf("unknown command %q", command.Command)
	}
}

func fleetName(number int) string { return fmt.Sprintf("node-%d", number) }

func (f *fleet) create(count int, encrypted bool) (fleetAnswer, error) {
	began := time.Now()
	f.encrypted = encrypted
	f.slots = make([]slot, count)
	for number := range f.slots {
		if err := f.start(number); err != nil {
			return fleetAnswer{}, err
		}
	}
	return fleetAnswer{TookMs: since(began)}, nil
}

// start starts a node at its earlier address, or at a free port.
func (f *fleet) start(number int) error {
	slot := &f.slots[number]
	config := memberlist.DefaultLANConfig()
	if f.wan {
		config = memberlist.DefaultWANConfig()
	}
	config.Name = fleetName(number)
	config.BindAddr, config.BindPort, config.AdvertisePort = "127.0.0.1", slot.port, slot.port
	if number < len(f.hosts) {
		bind, advertise := f.hosts[number].Bind, f.hosts[number].Advertise
		config.BindAddr, config.BindPort = bind.Addr().String(), int(bind.Port())
		config.AdvertiseAddr, config.AdvertisePort = advertise.Addr().String(), int(advertise.Port())
	}
	config.Logger = log.New(io.Discard, "", 0)
	if f.encrypted {
		config.SecretKey = fleetKey
	}
	slot.relay = &relay{number: number, observations: &f.observations, arrivals: &f.arrivals, seen: map[string]bool{}}
	config.Events, config.Delegate = slot.relay, slot.relay
	slot.relay.queue.RetransmitMult = config.RetransmitMult
	slot.relay.queue.NumNodes = slot.relay.memberCount
	node, err := memberlist.Create(config)
	if err != nil {
		return err
	}
	slot.relay.lock.Lock()
	slot.relay.node = node
	slot.relay.lock.Unlock()
	slot.node, slot.port = node, int(node.LocalNode().Port)
	return nil
}

func (f *fleet) join(numbers []int, inFlight int, pause time.Duration, began, deadline time.Time) (fleetAnswer, error) {
	seed := f.slots[0].node.LocalNode().Address()
	done := make(chan int)
	go func() {
		done <- atOnce(numbers, inFlight, func(number int) error {
			_, err := f.slots[number].node.Join([]string{seed})
			time.Sleep(pause)
			return err
		})
	}()
	failed := 0
	select {
	case failed = <-done:
	case <-time.After(time.Until(deadline)):
	}
	missing := f.awaitViews(deadline)
	return fleetAnswer{TookMs: took(began, missing), Failed: failed, Missing: missing}, nil
}

func (f *fleet) split(boundary int) (answer fleetAnswer) {
	firstSide := map[string]bool{}
	for number, slot := range f.slots {
		if number < boundary {
			firstSide[fleetName(number)] = true
		}
		answer.Ports = append(answer.Ports, slot.port)
	}
	f.observations.split(firstSide)
	return answer
}

// heal waits until the views are complete, and no node dies for the quiet time.
func (f *fleet) heal(quiet time.Duration, deadline time.Time) (answer fleetAnswer) {
	began := time.Now()
	for time.Now().Before(deadline) {
		before, _ := f.observations.deathCounts()
		answer.Missing = f.awaitViews(deadline)
		complete, deaths := took(began, answer.Missing), before
		for end := time.Now().Add(quiet); deaths == before && time.Now().Before(end); {
			time.Sleep(fleetLookEvery)
			deaths, answer.Victims = f.observations.deathCounts()
		}
		if deaths == before {
			answer.TookMs = complete
			break
		}
	}
	return answer
}

// The bits that the two sides of a partition set in the application state.
const firstWrite, secondWrite = 1, 2

func (f *fleet) writeState(boundary int) {
	for number, slot := range f.slots {
		if number < boundary {
			slot.relay.writes.Or(firstWrite)
		} else {
			slot.relay.writes.Or(secondWrite)
		}
	}
}

// awaitState waits until every node has both writes.
func (f *fleet) awaitState(deadline time.Time) fleetAnswer {
	began := time.Now()
	for {
		missing := 0
		for _, slot := range f.slots {
			if slot.relay.writes.Load() != firstWrite|secondWrite {
				missing++
			}
		}
		if missing == 0 || !time.Now().Before(deadline) {
			return fleetAnswer{TookMs: took(began, missing), Missing: missing}
		}
		time.Sleep(fleetLookEvery)
	}
}

func (f *fleet) running() []*memberlist.Memberlist {
	var nodes []*memberlist.Memberlist
	for _, slot := range f.slots {
		if slot.node != nil {
			nodes = append(nodes, slot.node)
		}
	}
	return nodes
}

// awaitViews waits until every node lists all running nodes. It returns the number of nodes that do
// not.
func (f *fleet) awaitViews(deadline time.Time) int {
	nodes, complete := f.running(), 0
	for {
		for complete < len(nodes) && nodes[complete].NumMembers() == len(nodes) {
			complete++
		}
		over := !time.Now().Before(deadline)
		if complete == len(nodes) || over {
			missing := 0
			for _, node := range nodes {
				if node.NumMembers() != len(nodes) {
					missing++
				}
			}
			if missing == 0 || over {
				return missing
			}
			complete = 0
		}
		time.Sleep(fleetLookEvery)
	}
}

func (f *fleet) nextPayload(length int) []byte {
	f.payloads++
	return randomBytes(length, f.payloads)
}

func (f *fleet) broadcast(length int, deadline time.Time) (fleetAnswer, error) {
	payload := f.nextPayload(length)
	began, others := time.Now(), len(f.running())-1
	f.observations.awaitBroadcast(length)
	f.slots[0].relay.send(payload)
	for f.observations.receiptCount() < others && time.Now().Before(deadline) {
		time.Sleep(fleetLookEvery)
	}
	answer := fleetAnswer{Missing: others - f.observations.receiptCount()}
	if answer.Missing == 0 {
		answer.TookMs = f.observations.lastReceipt(began)
	}
	return answer, nil
}

// take removes these nodes from their slots. From now on, their deaths are expected.
func (f *fleet) take(numbers []int) (map[int]*memberlist.Memberlist, error) {
	nodes := map[int]*memberlist.Memberlist{}
	for _, number := range numbers {
		if number <= 0 || number >= len(f.slots) || f.slots[number].node == nil {
			return nil, fmt.Errorf("node %d is the seed, or does not run", number)
		}
	}
	for _, number := range numbers {
		if f.slots[number].node == nil {
			continue
		}
		f.observations.setGone(fleetName(number), true)
		nodes[number] = f.slots[number].node
		f.slots[number].node = nil
	}
	return nodes, nil
}

func (f *fleet) kill(numbers []int, deadline time.Time) (fleetAnswer, error) {
	began := time.Now()
	nodes, err := f.take(numbers)
	if err != nil {
		return fleetAnswer{}, err
	}
	atOnce(keys(nodes), len(numbers), func(number int) error { return nodes[number].Shutdown() })
	others := len(f.running())
	allKnow := func() bool {
		for _, number := range numbers {
			if know, _, _ := f.observations.deathsOf(fleetName(number), began); know < others {
				return false
			}
		}
		return true
	}
	for !allKnow() && time.Now().Before(deadline) {
		time.Sleep(fleetLookEvery)
	}
	answer := fleetAnswer{}
	for _, number := range numbers {
		know, first, last := f.observations.deathsOf(fleetName(number), began)
		answer.Missing += max(0, others-know)
		if know < others {
			last = nil
		}
		answer.FirstMs, answer.LastMs = append(answer.FirstMs, first), append(answer.LastMs, last)
	}
	answer.TookMs = took(began, answer.Missing)
	return answer, nil
}

func (f *fleet) leave(numbers []int, deadline time.Time) (fleetAnswer, error) {
	began := time.Now()
	nodes, err := f.take(numbers)
	if err != nil {
		return fleetAnswer{}, err
	}
	failed := atOnce(keys(nodes), len(numbers), func(number int) error {
		left := nodes[number].Leave(leaveLimit)
		if err := nodes[number].Shutdown(); err != nil {
			return err
		}
		return left
	})
	missing := f.awaitViews(deadline)
	return fleetAnswer{TookMs: took(began, missing), Failed: failed, Missing: missing}, nil
}

func (f *fleet) restart(inFlight int, limit time.Duration) (fleetAnswer, error) {
	var gone []int
	for number := range f.slots {
		if f.slots[number].node == nil {
			f.observations.setGone(fleetName(number), false)
			if err := f.start(number); err != nil {
				return fleetAnswer{}, err
			}
			gone = append(gone, number)
		}
	}
	return f.join(gone, inFlight, 0, time.Now(), time.Now().Add(limit))
}

// atOnce calls a function with each number, with at most inFlight calls at the same time. It
// returns the number of failed calls, and writes the first error to standard error.
func atOnce(numbers []int, inFlight int, each func(int) error) int {
	turns, lock, tasks, failed := make(chan struct{}, max(1, inFlight)), sync.Mutex{}, sync.WaitGroup{}, 0
	for _, number := range numbers {
		tasks.Add(1)
		go func() {
			defer tasks.Done()
			turns <- struct{}{}
			defer func() { <-turns }()
			if err := each(number); err != nil {
				lock.Lock()
				defer lock.Unlock()
				if failed++; failed == 1 {
					fmt.Fprintf(os.Stderr, "failed: %v\n", err)
				}
			}
		}()
	}
	tasks.Wait()
	return failed
}

func keys(nodes map[int]*memberlist.Memberlist) []int {
	return slices.Collect(maps.Keys(nodes))
}

func since(began time.Time) *float64 {
	millis := time.Since(began).Seconds() * 1e3
	return &millis
}

func took(began time.Time, missing int) *float64 {
	if missing > 0 {
		return nil
	}
	return since(began)
}
