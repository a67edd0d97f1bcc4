//! A program in a pseudo-terminal, whose screen an emulator keeps.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use rustix::termios::{Winsize, tcsetwinsize};

use crate::server::HANG_MAX;

pub const COLUMNS: u16 = 80;
const LINES: u16 = 40;
/// With this a program asks where the cursor is.
const ASK_POSITION: &[u8] = b"\x1b[6n";

pub struct Terminal {
    child: Child,
    keyboard: File,
    output: Receiver<u8>,
    emulator: vt100::Parser,
    recent: [u8; 4],
    /// How often the program has begun to read a line.
    prompts: usize,
}

impl Terminal {
    pub fn start(mut command: Command) -> Terminal {
        let keyboard = super::ffi::attach(&mut command).expect("a terminal");
        let size = Winsize {
            ws_row: LINES,
            ws_col: COLUMNS,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&keyboard, size).expect("its size");
        let child = command.spawn().expect("it starts");
        let (mut source, (sender, output)) = (keyboard.try_clone().expect("a copy"), channel());
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = source.read(&mut bytes) {
                if bytes[..count]
                    .iter()
                    .any(|byte| sender.send(*byte).is_err())
                {
                    return;
                }
            }
        });
        let size = |n: u16| n.try_into().expect("not 0");
        let mut terminal = Terminal {
            child,
            keyboard,
            output,
            emulator: vt100::Parser::new(size(LINES), size(COLUMNS), 0),
            recent: [0; 4],
            prompts: 0,
        };
        terminal.prompt();
        terminal
    }

    pub fn screen(&self) -> &vt100::Screen {
        self.emulator.screen()
    }

    /// A line that has wrapped is one line here.
    pub fn text(&self) -> String {
        self.screen().contents()
    }

    pub fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("it reads");
    }

    fn until(&mut self, what: &str, is_reached: impl Fn(&Terminal) -> bool) {
        let deadline = Instant::now() + HANG_MAX;
        while !is_reached(self) {
            let first = self
                .output
                .recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let first =
                first.unwrap_or_else(|_| panic!("no {what:?} on the screen:\n{}", self.text()));
            for byte in Vec::from_iter([first].into_iter().chain(self.output.try_iter())) {
                self.take(byte);
            }
        }
    }

    fn take(&mut self, byte: u8) {
        let was_reading = self.screen().bracketed_paste();
        self.emulator.process(&[byte]);
        self.prompts += usize::from(!was_reading && self.screen().bracketed_paste());
        self.recent.rotate_left(1);
        self.recent[3] = byte;
        if self.recent == ASK_POSITION {
            let (line, column) = self.screen().cursor_position();
            self.press(&format!("\x1b[{};{}R", line + 1, column + 1));
        }
    }

    pub fn expect(&mut self, text: &str) {
        self.until(text, |terminal| terminal.text().contains(text));
    }

    /// Waits for a prompt that is newer than the last one returned here. Returns the screen.
    pub fn prompt(&mut self) -> String {
        self.until("prompt", |terminal| {
            let (line, _) = terminal.screen().cursor_position();
            let line = terminal.screen().rows(0, COLUMNS).nth(line.into());
            terminal.prompts > 0 && line.is_some_and(|line| line.contains("> "))
        });
        self.prompts = 0;
        self.text()
    }

    /// Clears the screen and types, without Enter.
    pub fn begin(&mut self, keys: &str) {
        self.press("\x0c");
        self.until("clear screen", |terminal| {
            terminal.text().trim_end().lines().count() == 1
        });
        self.press(keys);
    }

    /// Enters a line on a clear screen, and returns the screen at the next prompt.
    pub fn run(&mut self, line: &str) -> String {
        self.begin(&format!("{line}\r"));
        self.prompt()
    }

    /// Presses Ctrl-C, and returns the screen at the next prompt.
    pub fn interrupt(&mut self) -> String {
        self.press("\x03");
        self.prompt()
    }

    /// Presses Ctrl-D.
    pub fn quit(mut self) -> ExitStatus {
        self.press("\x04");
        while let Ok(byte) = self.output.recv_timeout(HANG_MAX) {
            self.take(byte);
        }
        self.child.wait().expect("it ends")
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // It has ended already, unless the test has failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
