//! A TCP relay with a fixed address, whose server may move, and whose cable can be pulled.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;

pub(crate) struct Gate {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

struct State {
    server: SocketAddr,
    is_cut: bool,
    /// Both sockets of each connection.
    sockets: Vec<TcpStream>,
}

impl Gate {
    pub(crate) fn to(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let state = Arc::new(Mutex::new(State {
            server,
            is_cut: false,
            sockets: Vec::new(),
        }));
        let shared = state.clone();
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let _ = join(near, &shared); // The server is down, so the connection ends.
            }
        });
        Self { address, state }
    }

    pub(crate) fn move_to(&self, server: SocketAddr) {
        self.state.lock().server = server;
    }

    /// From now on all bytes vanish, and neither side is told.
    pub(crate) fn cut(&self) {
        self.state.lock().is_cut = true;
    }

    /// New connections work again. The old ones have lost bytes, and end.
    pub(crate) fn mend(&self) {
        let mut state = self.state.lock();
        for socket in state.sockets.drain(..) {
            let _ = socket.shutdown(Shutdown::Both); // It may be closed.
        }
        state.is_cut = false;
    }
}

fn join(near: TcpStream, state: &Arc<Mutex<State>>) -> std::io::Result<()> {
    let server = state.lock().server;
    let far = TcpStream::connect(server)?;
    state
        .lock()
        .sockets
        .extend([near.try_clone()?, far.try_clone()?]);
    for (mut from, mut to) in [(near.try_clone()?, far.try_clone()?), (far, near)] {
        to.set_nodelay(true)?;
        let state = state.clone();
        thread::spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(read @ 1..) = from.read(&mut buffer) {
                if !state.lock().is_cut && to.write_all(&buffer[..read]).is_err() {
                    break;
                }
            }
            if !state.lock().is_cut {
                let _ = to.shutdown(Shutdown::Both);
            }
        });
    }
    Ok(())
}
