package recipe

import (
	"slices"
	"testing"
)

func stepsOf(t *testing.T, body string) (steps []Step) {
	t.Helper()
	d, err := ParseDockerfile([]byte("FROM debian\n"+body), Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range d.Steps {
		steps = append(steps, p.Step)
	}
	return steps
}

func TestAccountMakesWay(t *testing.T) {
	for body, want := range map[string]Account{
		"RUN useradd -m app && head -n 1000 f":                                    {},
		"RUN groupadd -g 1000 app && useradd -u 1001 -g 1000 app":                 {FirstID: 1002},
		"RUN adduser --uid=1000 \\\n app":                                         {FirstID: 1001},
		"ARG UID=1000\nRUN useradd -u $UID app":                                   {FirstID: 1001},
		"ENV ID=1000\nRUN addgroup -g ${ID} app":                                  {FirstID: 1001},
		"RUN echo app:x:1000:1000::/:/bin/sh >>/etc/passwd":                       {FirstID: 1001},
		"RUN useradd user":                                                        {Omitted: true},
		"WORKDIR /home/user\nRUN useradd -g user -ms /bin/bash user":              {Omitted: true},
		"ARG NAME=user\nRUN adduser --disabled-password --gecos '' $NAME":         {Omitted: true},
		"RUN usermod -aG docker user; adduser user docker; useradd -G user app":   {},
		"RUN useradd -d /home/user app":                                           {},
		"RUN chown user /srv\nRUN id user || useradd user":                        {},
		"USER user\nRUN sudo useradd -u 1000 user || echo the account is present": {FirstID: 1001},
	} {
		if got := AccountFor(stepsOf(t, body)); got != want {
			t.Errorf("%q: got %+v, want %+v", body, got, want)
		}
	}
}

func TestImplicitSteps(t *testing.T) {
	const no, always, maybe = Explicit, AlwaysImplicit, ImplicitWithoutUser
	for body, want := range map[string][]Implicit{
		"RUN true":                              {no, maybe, maybe},
		"USER app":                              {no, maybe},
		"WORKDIR /app":                          {no, maybe},
		"WORKDIR /home/user":                    {no, maybe},
		"USER root\nWORKDIR /home/user\nRUN ls": {no, no, no},
		"USER app\nUSER user\nWORKDIR /":        {no, no, no},
	} {
		if got := ImplicitSteps(stepsOf(t, body)); !slices.Equal(got, append([]Implicit{always, always}, want...)) {
			t.Errorf("%q: got %v, want %v after the first two", body, got, want)
		}
	}
	root, top, run := Step{Type: User, Args: []string{"root"}}, Step{Type: WorkDir, Args: []string{"/"}}, Step{Type: Run, Args: []string{"true"}}
	for body, harbor := range map[string][]Step{"RUN true": {root, top, run}, "USER app": {top, run}, "WORKDIR /app": {root, run}} {
		steps := append(stepsOf(t, body), harbor...)
		want := slices.Concat([]Implicit{always, always, no}, slices.Repeat([]Implicit{always}, len(steps)-4), []Implicit{no})
		if got := ImplicitSteps(steps); !slices.Equal(got, want) {
			t.Errorf("%q in Harbor: got %v, want %v", body, got, want)
		}
	}
	if got := ImplicitSteps([]Step{{Type: User, Args: []string{DefaultUser}}}); got[0] != no {
		t.Errorf("a step of the SDK's builder is %v", got)
	}
}

func FuzzAccountFor(f *testing.F) {
	f.Add("ID=1000; useradd -g user -u $ID user")
	f.Fuzz(func(t *testing.T, script string) {
		if a := AccountFor([]Step{{Type: Run, Args: []string{script}}}); a.FirstID != 0 && a.FirstID <= firstUserID {
			t.Errorf("got %+v", a)
		}
	})
}
