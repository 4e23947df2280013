package main

import (
	"cmp"
	"errors"
	"fmt"
	"go/scanner"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// bugsDir is the directory of the patches, relative to the module root.
const bugsDir = "test/planted/bugs"

// A patch introduces one bug into the product.
//
// The first line of its file describes the bug. "in:" gives the directory of the package to change, and each "caught
// by:" gives a command that must fail with the bug. Each "@@" starts a hunk in diff format, without line numbers. The
// lines that begin with a space or a minus must occur exactly once in the package, ignoring layout and comments. They
// are replaced by the lines that begin with a space or a plus.
//
// If the bug violates an invariant that the product checks, "reported in:" gives a function. A catcher then counts only
// if that check ends it, with the function in the stack.
type patch struct {
	name        string // the file name without .patch
	description string
	dir         string
	catchers    []string
	reporter    string // the function of "reported in:", or ""
	hunks       []hunk
}

// A hunk replaces the lines old by the lines new. Both are stored without indentation.
type hunk struct{ old, new []string }

// loadPatches reads all patches.
func loadPatches() ([]patch, error) {
	files, err := filepath.Glob(bugsDir + "/*.patch")
	if err != nil {
		return nil, err
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("no patch in %s: run this in the root of the module", bugsDir)
	}
	var all []patch
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		p, err := parse(strings.TrimSuffix(filepath.Base(file), ".patch"), string(text))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		all = append(all, p)
	}
	return all, nil
}

func parse(name, text string) (patch, error) {
	p := patch{name: name}
	for n, line := range strings.Split(strings.TrimRight(text, "\n"), "\n") {
		key, value, _ := strings.Cut(line, ": ")
		switch {
		case n == 0:
			p.description = line
		case line == "@@":
			p.hunks = append(p.hunks, hunk{})
		case len(p.hunks) > 0:
			h, code := &p.hunks[len(p.hunks)-1], strings.TrimSpace(line[min(1, len(line)):])
			if !strings.HasPrefix(line, "+") {
				h.old = append(h.old, code)
			}
			if !strings.HasPrefix(line, "-") {
				h.new = append(h.new, code)
			}
		case key == "in":
			p.dir = value
		case key == "caught by":
			p.catchers = append(p.catchers, value)
		case key == "reported in":
			p.reporter = value
		case line != "":
			return p, fmt.Errorf("line %d is none of in:, caught by:, reported in: and @@", n+1)
		}
	}
	if p.description == "" || p.dir == "" || len(p.catchers) == 0 || len(p.hunks) == 0 {
		return p, errors.New("a patch needs a first line that describes the bug, then in:, caught by: and @@")
	}
	return p, nil
}

// apply returns the patched content of the files that the patch changes, by file name.
func (p *patch) apply() (map[string]string, error) {
	files, err := filepath.Glob(p.dir + "/*.go")
	if err != nil {
		return nil, err
	}
	code := map[string]string{}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		code[file] = string(text)
	}
	changed := map[string]string{}
	for _, h := range p.hunks {
		matches := h.find(code)
		if len(matches) != 1 {
			return nil, fmt.Errorf("%s/%s.patch no longer applies: these lines are in %s %d times, not once. "+
				"Update the patch to match the current code:\n\t%s",
				bugsDir, p.name, p.dir, len(matches), strings.Join(h.old, "\n\t"))
		}
		m := matches[0]
		lines := slices.Replace(strings.Split(code[m.file], "\n"), m.firstLine-1, m.lastLine, h.new...)
		code[m.file] = strings.Join(lines, "\n")
		changed[m.file] = code[m.file]
	}
	return changed, nil
}

// match is a range of lines in a file, counted from 1.
type match struct {
	file                string
	firstLine, lastLine int
}

// find returns every range of complete lines that holds the code which the hunk replaces.
func (h *hunk) find(code map[string]string) (matches []match) {
	want := tokenize(strings.Join(h.old, "\n"))
	if len(want) == 0 {
		return nil
	}
	sameText := func(a, b sourceToken) bool { return a.text == b.text }
	for file, text := range code {
		if !strings.Contains(text, want[0].text) {
			continue
		}
		have := tokenize(text)
		for from, to := 0, len(want); to <= len(have); from, to = from+1, to+1 {
			startsLine := from == 0 || have[from-1].line < have[from].line
			endsLine := to == len(have) || have[to].line > have[to-1].line
			if startsLine && endsLine && slices.EqualFunc(have[from:to], want, sameText) {
				matches = append(matches, match{file, have[from].line, have[to-1].line})
			}
		}
	}
	return matches
}

type sourceToken struct {
	text string
	line int
}

// tokenize leaves out comments, commas and semicolons, so that a patch survives new comments and line breaks.
func tokenize(code string) (tokens []sourceToken) {
	file := token.NewFileSet().AddFile("", -1, len(code))
	var s scanner.Scanner
	s.Init(file, []byte(code), nil, 0)
	for {
		switch pos, kind, literal := s.Scan(); kind {
		case token.EOF:
			return tokens
		case token.COMMA, token.SEMICOLON:
		default:
			tokens = append(tokens, sourceToken{cmp.Or(literal, kind.String()), file.Line(pos)})
		}
	}
}
