"""The Python driver; driver.go describes the protocol.

It runs ipykernel's kernel and shell without their ZeroMQ sockets, whose threads and system calls take most of a short cell's time.
"""
import asyncio
import base64
import functools
import json
import logging
import os
import random
import signal
import sys
import tempfile
import threading
import types

sys.modules["debugpy"] = None  # The debugger doubles the start time, and no client can use it.
from ipykernel.ipkernel import IPythonKernel
from jupyter_client.session import Session
from tornado.ioloop import IOLoop
from traitlets.config import Config

import cloister_formats
import cloister_stdout

REQUESTS, EVENTS = 3, 4
MAX_OUTPUT = 64 << 20
HIDDEN = "# cloister: hidden\n"  # starts the interpreter's own cells


class Generator:
    """A module's global random generator. A new sandbox reseeds it, unless the user has seeded it."""

    def __init__(self, module, set_state):
        self.module, self.set_state = module, set_state
        self.install()

    def install(self):
        self.seed, self.seeded = self.module.seed, False
        for name in ("seed", self.set_state):
            setattr(self.module, name, self.watch(getattr(self.module, name), self.module))

    def reseed(self):
        if getattr(self.module.seed, "__self__", None) is not None:  # A reload has replaced the wrappers with methods.
            self.install()
        if not self.seeded:
            self.seed()

    def watch(self, function, module):
        @functools.wraps(function)
        def watched(*args, **kwargs):
            self.seeded = any(value is not None for value in (*args, *kwargs.values()))
            return function(*args, **kwargs)

        watched.__module__, watched.__qualname__ = module.__name__, function.__name__  # for pickle
        return watched


generators = [Generator(random, "setstate")]
try:
    import numpy.random

    generators.append(Generator(numpy.random, "set_state"))
except ImportError:
    pass


def reseed():
    for generator in generators:
        generator.reseed()
    tempfile._name_sequence = None
    if "ssl" in sys.modules:
        sys.modules["ssl"].RAND_add(os.urandom(48), 48)


def apply_env(entries):
    for entry in entries.split("\0")[:-1]:
        name, is_set, value = entry.partition("=")
        if is_set:
            os.environ[name] = value
        else:
            os.environ.pop(name, None)
        if name == "E2B_SANDBOX_ID":
            reseed()
        elif name == "PYTHONPATH":
            sys.path[:0] = [path for path in value.split(":") if path not in sys.path]


def encode(value):
    return base64.b64encode(value).decode() if isinstance(value, bytes) else cloister_formats.plain(value)


class PipeSession(Session):
    """Writes the kernel's messages to the pipe for events."""

    events = open(EVENTS, "wb", closefd=False)

    def msg(self, msg_type, content=None, *args, **kwargs):
        return {"msg_type": msg_type, "header": {"msg_type": msg_type}, "content": content or {}}

    def send(self, stream, msg_or_type, content=None, *args, **kwargs):
        message = msg_or_type if isinstance(msg_or_type, dict) else self.msg(msg_or_type, content)
        if message["msg_type"] not in ("display_data", "execute_result", "error", "finished"):
            return
        for output in (sys.__stdout__, sys.__stderr__):
            if not output.closed:
                output.flush()
        content = {**message["content"], "type": message["msg_type"]}
        event = json.dumps(content, default=encode)
        if len(event) > MAX_OUTPUT and "data" in content:  # Its text and image may still fit.
            content["data"] = {mime: value for mime, value in content["data"].items() if "vnd.cloister." not in mime}
            event = json.dumps(content, default=encode)
        # The first newline ends an event that an interrupt cut short.
        self.events.write(b"\n%s\n" % event.encode())
        self.events.flush()


def ignore(*_):
    """Unlike SIG_IGN, child processes do not inherit it."""


class Kernel(IPythonKernel):
    async def run_cell(self, code):
        try:
            signal.signal(signal.SIGINT, signal.default_int_handler)
            self.shell.input_transformer_manager.transform_cell.cache_clear()
            hidden = code.startswith(HIDDEN)
            await self.do_execute(code, silent=False, store_history=not hidden)
            if hidden:
                self.shell.displayhook.flush()
        except (KeyboardInterrupt, asyncio.CancelledError):
            pass
        except Exception:  # IPython lets some of the parser's errors escape, such as that for a zero byte.
            self.shell.showtraceback(exception_only=True)
        finally:
            signal.signal(signal.SIGINT, ignore)

    def warm_up(self):
        import cloister_preload

        return cloister_preload.warm_up(self.shell)

    def preload(self):
        import cloister_preload

        cloister_preload.preload(self.shell)


def create_kernel():
    config = Config()
    config.IPKernelApp.name = "ipykernel"  # Libraries detect a notebook by this section.
    config.InteractiveShell.display_page = True  # The SDKs have no pager.
    config.HistoryManager.enabled = False
    config.PlainTextFormatter.max_seq_length = 100_000
    os.environ.setdefault("MPLBACKEND", "module://matplotlib_inline.backend_inline")
    kernel = Kernel.instance(config=config, session=PipeSession(), log=logging.Logger("kernel", logging.ERROR))
    kernel.io_loop = IOLoop.current()
    kernel.shell_channel_thread = types.SimpleNamespace(parent_thread=threading.main_thread())  # ipykernel 7 reads it for await
    del sys.modules["debugpy"]
    transformer = kernel.shell.input_transformer_manager
    transformer.transform_cell = functools.lru_cache(1)(transformer.transform_cell)  # ipykernel and IPython both tokenize each cell.
    cloister_formats.install(kernel.shell)
    return kernel


async def serve(directory):
    inputs = {name: os.open(os.path.join(directory, name), os.O_RDONLY) for name in ("cell", "env")}

    def read(name):
        size = os.lseek(inputs[name], 0, os.SEEK_END)
        return os.pread(inputs[name], size, 0).decode() if size else ""

    asyncio.get_running_loop().add_signal_handler(signal.SIGINT, ignore)  # An interrupt must wake a cell that awaits.
    for descriptor in (REQUESTS, EVENTS):
        os.set_inheritable(descriptor, False)
    cloister_stdout.install()
    kernel = create_kernel()
    packages = (i for i, path in enumerate(sys.path) if path.endswith("-packages"))
    sys.path.insert(next(packages, 0), "")  # after the standard library, as in a notebook
    requests = asyncio.Queue()
    asyncio.get_running_loop().add_reader(REQUESTS, lambda: requests.put_nowait(os.read(REQUESTS, 1)))
    while not kernel.shell.exit_now:
        kernel.session.send(None, "finished")
        if not await requests.get():
            break
        apply_env(read("env"))
        await kernel.run_cell(read("cell"))
    os._exit(0)  # without waiting for the user's threads


if __name__ == "__main__":
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    loop.run_until_complete(serve(sys.argv.pop()))
